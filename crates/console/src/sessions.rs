//! Logs users in, and identifies them by a bearer token afterwards. Cookies are not used, because browsers send them to
//! every port of localhost.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dolmen_admin::browse::access;
use dolmen_client::{Client, Config, Error};
use dolmen_types::hex;
use serde::Deserialize;
use sha2::{Digest, Sha256};
use tokio::sync::{Semaphore, watch};

use super::session::{Session, TIMEOUT};
use super::wire::{Kind, Problem};

/// Maximum number of tokens. A new one replaces the one that has been idle longest.
const MAX_TOKENS: usize = 100;
/// A login by password ends if it is not used for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3600);
/// It also ends at this age.
const MAX_LIFETIME: Duration = Duration::from_secs(12 * 3600);
/// Maximum number of concurrent password checks.
const MAX_PASSWORD_CHECKS: usize = 4;
/// How long a failed check keeps its permit.
const FAILED_CHECK_PAUSE: Duration = Duration::from_secs(1);

/// How users log in to the console.
pub enum Entry {
    /// By a link that works once. All share the credentials in the configuration.
    Code(Config),
    /// As etcd users. The configuration has no credentials.
    Password(Config),
}

/// The credentials in a login request.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Login {
    code: String,
    user: String,
    password: String,
}

/// All sessions.
pub struct Sessions {
    config: Config,
    /// The session shared by all users who logged in with a one-time code.
    shared: Option<Rc<Session>>,
    code: watch::Sender<Option<String>>,
    /// Keyed by the hash of the token, so that the duration of a lookup reveals nothing about valid tokens.
    tokens: RefCell<BTreeMap<[u8; 32], Visitor>>,
    login_permits: Arc<Semaphore>,
}

struct Visitor {
    session: Rc<Session>,
    since: Instant,
    seen: Instant,
}

/// Connects and logs in. A login needs a quorum; without one, it is deferred if a member's conditions endpoint accepts
/// the password.
async fn connect(config: &Config) -> Result<Client, Error> {
    let error = match Client::connect(config.clone()).await {
        Err(error)
            if matches!(error.code(), dolmen_client::Code::DeadlineExceeded | dolmen_client::Code::Unavailable) =>
        {
            error
        }
        outcome => return outcome,
    };
    let lazy = Client::connect_lazily(config.clone())?;
    for endpoint in &config.endpoints {
        if dolmen_admin::cluster::conditions::fetch(&lazy.at(endpoint), config.dial_timeout).await.is_ok() {
            return Ok(lazy);
        }
    }
    Err(error)
}

impl Sessions {
    /// # Errors
    /// The credentials in the configuration are refused.
    pub async fn new(entry: Entry) -> Result<Self, Error> {
        let (config, shared) = match entry {
            Entry::Code(config) => (config.clone(), Some(Session::new(connect(&config).await?, config))),
            Entry::Password(config) => (config, None),
        };
        let code = watch::Sender::new(shared.as_ref().map(|_| secret()));
        Ok(Self {
            config,
            shared,
            code,
            tokens: RefCell::default(),
            login_permits: Arc::new(Semaphore::new(MAX_PASSWORD_CHECKS)),
        })
    }

    pub(super) fn codes(&self) -> watch::Receiver<Option<String>> {
        self.code.subscribe()
    }

    pub(super) fn needs_password(&self) -> bool {
        self.shared.is_none()
    }

    /// Returns a new token.
    pub(super) async fn log_in(&self, login: Login) -> Result<String, Problem> {
        let session = match &self.shared {
            Some(shared) if self.code.borrow().as_deref().map(hash) == Some(hash(&login.code)) => shared.clone(),
            Some(_) => {
                return Err(Problem::new(Kind::Denied, "this link was used already, or belongs to another console"));
            }
            None => self.authenticate(login).await?,
        };
        if !self.needs_password() {
            self.code.send_replace(Some(secret()));
        }
        let (token, now, mut tokens) = (secret(), Instant::now(), self.tokens.borrow_mut());
        let idlest = tokens.iter().min_by_key(|(_, visitor)| visitor.seen).map(|(hash, _)| *hash);
        if let Some(idlest) = idlest.filter(|_| tokens.len() >= MAX_TOKENS) {
            tokens.remove(&idlest);
        }
        tokens.insert(hash(&token), Visitor { session, since: now, seen: now });
        Ok(token)
    }

    async fn authenticate(&self, Login { user, password, .. }: Login) -> Result<Rc<Session>, Problem> {
        // With an empty user or password, the client would skip the login instead of failing it.
        if user.is_empty() || password.is_empty() {
            return Err(Problem::new(Kind::Denied, "a user and a password are needed"));
        }
        let place = self.login_permits.clone().acquire_owned().await;
        let config = Config { user: Some((user, password)), ..self.config.clone() };
        let connecting = Client::connect(config.clone());
        // Runs in a separate task, so that a client cannot release the permit early by disconnecting.
        let attempt = tokio::task::spawn_local(async move {
            let (_place, client) = (place, connecting.await);
            if client.is_err() {
                tokio::time::sleep(FAILED_CHECK_PAUSE).await;
            }
            client
        });
        let client = attempt.await.map_err(|error| Problem::new(Kind::Failed, error))??;
        // Without authentication, the client accepts any password.
        if !access::is_enabled(&client.with_timeout(Some(TIMEOUT))).await? {
            return Err(Problem::new(Kind::Denied, "a shared console needs a cluster with authentication enabled"));
        }
        Ok(Session::new(client, config))
    }

    pub(super) fn find(&self, token: &str) -> Option<Rc<Session>> {
        let mut tokens = self.tokens.borrow_mut();
        if self.needs_password() {
            tokens.retain(|_, visitor| visitor.seen.elapsed() < IDLE_TIMEOUT && visitor.since.elapsed() < MAX_LIFETIME);
        }
        let visitor = tokens.get_mut(&hash(token))?;
        visitor.seen = Instant::now();
        Some(visitor.session.clone())
    }

    pub(super) fn log_out(&self, token: &str) {
        self.tokens.borrow_mut().remove(&hash(token));
    }
}

fn secret() -> String {
    let mut bytes = [0; 24];
    getrandom::fill(&mut bytes).expect("the kernel has random bytes");
    hex(&bytes)
}

fn hash(secret: &str) -> [u8; 32] {
    Sha256::digest(secret).into()
}
