//! One user's connections to the cluster, with a cache of recent responses.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use dolmen_admin::browse::access::{AUTH_FAILED, Readable};
use dolmen_admin::browse::members::Members;
use dolmen_admin::cluster::view::{Finder, View};
use dolmen_admin::metrics::Metrics;
use dolmen_client::{Client, Config, Error, text};
use tokio::sync::Mutex;

use super::wire::{Kind, Problem};

/// Time limit of an ordinary call to a member.
pub const TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit of a call that reads the whole history or index.
pub const LONG_TIMEOUT: Duration = Duration::from_secs(120);
/// How long the choice of a member is cached. An open page refreshes it sooner.
const MEMBERS_AGE: Duration = Duration::from_secs(8);
/// How long a user's permissions are remembered. They only narrow requests, which the member checks anyway.
const READABLE_AGE: Duration = Duration::from_secs(15);

/// The clients and cached cluster state of one user.
pub struct Session {
    pub config: Config,
    finder: Mutex<Finder>,
    members: RefCell<Option<(Instant, Rc<Members>)>>,
    /// Why the members have last rejected the login, unless one has served since. They delay their answers to repeated
    /// attempts, so later polls may only time out.
    login_error: RefCell<Option<Error>>,
    readable: RefCell<(Option<Instant>, Readable)>,
    /// By member ID: the last metrics read from members that keep no samples themselves, and when they were read.
    pub metrics: RefCell<BTreeMap<u64, (i64, Metrics)>>,
    /// By member ID: when the member's Dolmen version was read, and that version.
    pub versions: RefCell<BTreeMap<u64, (Instant, Option<String>)>>,
}

impl Session {
    pub fn new(client: Client, config: Config) -> Rc<Self> {
        let finder = Mutex::new(Finder::new(client, poll_timeout(&config)).within_tls());
        let (members, login_error, readable, metrics, versions) = Default::default();
        Rc::new(Self { config, finder, members, login_error, readable, metrics, versions })
    }

    /// The name of the user; `None` without a login, or with a certificate or token.
    pub fn user(&self) -> Option<&str> {
        self.config.user.as_ref().map(|(name, _)| name.as_str())
    }

    /// The members, as they were at most `age` ago. Fails if they reject the login.
    pub async fn members_within(&self, age: Duration) -> Result<Rc<Members>, Problem> {
        let members = self.cached_or_polled(age).await?;
        self.login_error.borrow().as_ref().map(failed_login).map_or(Ok(members), Err)
    }

    async fn cached_or_polled(&self, age: Duration) -> Result<Rc<Members>, Problem> {
        let recent = || self.members.borrow().clone().filter(|(at, _)| at.elapsed() < age).map(|(_, members)| members);
        if let Some(members) = recent() {
            return Ok(members);
        }
        let mut finder = self.finder.lock().await;
        if let Some(members) = recent() {
            return Ok(members);
        }
        let members = Rc::new(Members::poll(&mut finder, poll_timeout(&self.config)).await?);
        let login_error = rejection(&members.view).cloned().or(self.login_error.take());
        self.login_error.replace(login_error.filter(|_| members.view.best().is_none()));
        self.members.replace(Some((Instant::now(), members.clone())));
        Ok(members)
    }

    pub async fn members(&self) -> Result<Rc<Members>, Problem> {
        self.members_within(MEMBERS_AGE).await
    }

    /// A client of the member that keys are read from.
    pub async fn client(&self) -> Result<Client, Problem> {
        let members = self.members().await?;
        let best = members.view.best().ok_or_else(|| Problem::new(Kind::Unavailable, "no member answers"))?;
        Ok(best.client.with_timeout(Some(TIMEOUT)))
    }

    /// As [`Session::client`], but fails at once if the cluster has no leader. For calls that need a quorum.
    pub async fn quorum(&self) -> Result<Client, Problem> {
        let client = self.client().await?;
        self.members().await?.view.leader().map(|_| client).ok_or_else(no_quorum)
    }

    /// A client of the member with the longest history.
    pub async fn history(&self) -> Result<Client, Problem> {
        let members = self.members().await?;
        match members.longest_history() {
            Some((member, _)) => Ok(member.client.with_timeout(Some(LONG_TIMEOUT))),
            None if members.view.best().is_some() && members.view.verified().all(|member| !member.is_dolmen) => {
                Err(Problem::new(Kind::Unsupported, "etcd keeps no history"))
            }
            None => Err(no_quorum()),
        }
    }

    /// A client for reading keys at a revision; 0: now.
    pub async fn client_at(&self, revision: i64) -> Result<Client, Problem> {
        match self.history().await {
            Ok(history) if revision > 0 => Ok(history),
            _ => self.client().await,
        }
    }

    /// The keys that the user may read, as far as is known.
    pub async fn readable(&self) -> Readable {
        let is_stale = self.readable.borrow().0.is_none_or(|at| at.elapsed() > READABLE_AGE);
        if let Some(user) = self.user().filter(|_| is_stale)
            && let Ok(client) = self.quorum().await
            && let Ok(readable) = Readable::read(&client, user).await
        {
            self.readable.replace((Some(Instant::now()), readable));
        }
        self.readable.borrow().1.clone()
    }
}

/// Time limit for each call that asks a member who it is. A page waits for the slowest member.
fn poll_timeout(config: &Config) -> Duration {
    if config.dial_timeout.is_zero() { TIMEOUT } else { config.dial_timeout }
}

/// The error of a member that has rejected the password or the token.
fn rejection(view: &View) -> Option<&Error> {
    let absences = view.members.iter().filter_map(|member| member.server.as_ref().err()).chain(&view.failed_endpoints);
    let mut errors = absences.map(|absence| &absence.error);
    errors.find(|error| error.is(AUTH_FAILED) || error.is(text::INVALID_AUTH_TOKEN))
}

fn failed_login(error: &Error) -> Problem {
    let problem = Problem::new(Kind::Denied, format!("the login has failed ({error})"));
    problem.hint("start the console again with valid credentials; on a shared console, log out and log in again")
}

fn no_quorum() -> Problem {
    Problem::new(Kind::Unavailable, "this request needs a quorum, and the cluster has no leader")
}
