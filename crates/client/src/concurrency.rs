//! Locks and elections based on leases and creation revisions. The keys are those of etcd's Go package `concurrency`,
//! so that Go and Rust clients can share a lock.
//!
//! A [`Session`] is a lease that is kept alive. To take the lock `jobs`, a client creates the key `jobs/<lease in hex>`
//! under that lease, unless it exists. The key with the lowest *creation revision* owns the lock; every other client
//! waits for the deletion of the key created just before its own, so each release wakes only one. A crashed holder
//! releases the lock when its lease expires, which deletes the key.
//!
//! # Fencing tokens
//!
//! A lease-based lock can be lost without its holder noticing: a process that was paused for longer than the TTL
//! continues to write. The protected resource must therefore not trust the holder, but check a number that only grows:
//! the creation revision of the holder's key ([`Mutex::revision`], [`Election::revision`]). A later holder's is always
//! higher, because it comes from the cluster's single revision counter. There are two ways to use it:
//!
//! * The protected data is in etcd: put [`Mutex::is_owner`] into the `compare` of every transaction. A transaction
//!   of a former holder then does nothing.
//! * The data is elsewhere (a file, a database, a device): send the revision with each write, and let the receiver
//!   remember the highest one it has seen and reject all lower ones.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use dolmen_proto::etcdserverpb as pb;
use dolmen_proto::etcdserverpb::compare::CompareResult as Is;
use dolmen_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use dolmen_proto::mvccpb;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::client::Client;
use crate::error::Error;
use crate::request::{Delete, Get, Put, Watch, compare};
use crate::watch::{WatchError, Watcher};

/// Default TTL of a session's lease, in seconds.
pub const DEFAULT_SESSION_TTL: i64 = 60;

/// A lease that is renewed while this value exists. If dropped without [`Session::close`], it expires after its TTL.
pub struct Session {
    client: Client,
    lease: i64,
    ttl_seconds: i64,
    gone: watch::Receiver<bool>,
    renewal: JoinHandle<()>,
}

impl Session {
    /// Grants a lease of `ttl_seconds` ([`DEFAULT_SESSION_TTL`] if not positive) and keeps it alive.
    ///
    /// # Errors
    /// The errors of the grant.
    pub async fn new(client: &Client, ttl_seconds: i64) -> Result<Session, Error> {
        let ttl = if ttl_seconds > 0 { ttl_seconds } else { DEFAULT_SESSION_TTL };
        let granted = client.lease_grant(ttl).await?;
        Ok(Session::with_lease(client, granted.id, ttl))
    }

    /// Takes over an existing lease, for example after a restart of the process.
    pub fn with_lease(client: &Client, lease: i64, ttl_seconds: i64) -> Session {
        let (mark, gone) = watch::channel(false);
        let mut renewals = client.lease_keep_alive(lease);
        let renewal = tokio::spawn(async move {
            while renewals.next().await.is_some() {}
            // There may be no receiver left.
            let _ = mark.send(true);
        });
        Session { client: client.clone(), lease, ttl_seconds, gone, renewal }
    }

    /// The client that this session uses.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// The lease that all keys of this session are attached to.
    pub fn lease(&self) -> i64 {
        self.lease
    }

    fn ttl(&self) -> Duration {
        Duration::from_secs(self.ttl_seconds.unsigned_abs())
    }

    /// Waits until the lease is gone. From then on, this session no longer holds any of its locks.
    pub async fn done(&self) {
        let mut gone = self.gone.clone();
        // An error means that the renewing task has ended, which is equivalent.
        let _ = gone.wait_for(|gone| *gone).await;
    }

    /// Stops renewing and revokes the lease, which deletes the session's keys at once.
    ///
    /// # Errors
    /// The errors of the revocation; the lease then expires by itself.
    pub async fn close(self) -> Result<(), Error> {
        self.renewal.abort();
        // After its TTL the lease is gone anyway.
        let bounded = self.client.with_timeout(Some(self.ttl()));
        bounded.lease_revoke(self.lease).await.map(|_| ())
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.renewal.abort();
    }
}

/// A lock that only one session holds at a time. See [the fencing token](Mutex::revision) before relying on it.
///
/// ```no_run
/// use dolmen_client::{Client, Error, Mutex, Put, Session};
///
/// # async fn example(client: Client) -> Result<(), Error> {
/// let session = Session::new(&client, 10).await?;
/// let mut mutex = Mutex::new(&session, "jobs");
/// mutex.lock().await?;
/// // Written only if the lock is still ours at that moment.
/// client.txn().when([mutex.is_owner()]).then([Put::new("jobs-done", "1")]).await?;
/// mutex.unlock().await?;
/// session.close().await
/// # }
/// ```
pub struct Mutex<'a> {
    session: &'a Session,
    prefix: String,
    claim: Option<Claim>,
    header: Option<pb::ResponseHeader>,
}

/// This session's key under the prefix.
#[derive(Clone)]
struct Claim {
    key: String,
    /// Creation revision of the key; 0 until its creation is confirmed.
    revision: i64,
}

impl<'a> Mutex<'a> {
    /// The lock named `name`; its keys are `name/<lease>`.
    pub fn new(session: &'a Session, name: &str) -> Mutex<'a> {
        Mutex { session, prefix: format!("{name}/"), claim: None, header: None }
    }

    /// Waits for the lock without a time limit: the client's limit bounds single calls only. If the wait fails, the key
    /// is removed from the queue. If the returned future is dropped, as by a timeout around it, call [`Mutex::unlock`]
    /// or close the session to remove it.
    ///
    /// # Errors
    /// `mutex: session is expired` when the session ended during the wait; errors of the calls.
    pub async fn lock(&mut self) -> Result<(), Error> {
        let (claim, free) = self.try_acquire().await?;
        if free {
            return Ok(());
        }
        let client = self.session.client();
        let waited = async {
            wait_deletes(client, &self.prefix, claim.revision - 1).await?;
            client.get(claim.key.clone()).await
        };
        match waited.await {
            Ok(own) if own.kvs.is_empty() => {
                self.claim = None;
                Err(Error::client(SESSION_EXPIRED))
            }
            Ok(own) => {
                self.header = own.header;
                Ok(())
            }
            Err(error) => {
                // Report the first error; a key that remains is deleted with the session.
                let _ = tokio::time::timeout(self.session.ttl(), self.unlock()).await;
                Err(error)
            }
        }
    }

    /// Takes the lock if it is free.
    ///
    /// # Errors
    /// `mutex: Locked by another session`, see [`LOCKED`]; errors of the calls.
    pub async fn try_lock(&mut self) -> Result<(), Error> {
        let (_, free) = self.try_acquire().await?;
        if free {
            return Ok(());
        }
        self.unlock().await?;
        Err(Error::client(LOCKED))
    }

    /// Releases the lock, or leaves the queue for it.
    ///
    /// # Errors
    /// `mutex: lock has already been released` when this session neither holds the lock nor waits for it.
    pub async fn unlock(&mut self) -> Result<(), Error> {
        let Some(claim) = &self.claim else { return Err(Error::client(LOCK_RELEASED)) };
        self.session.client().delete(claim.key.clone()).await?;
        self.claim = None;
        Ok(())
    }

    /// The key that holds the lock or waits for it; empty when there is none.
    pub fn key(&self) -> &str {
        self.claim.as_ref().map_or("", |claim| &claim.key)
    }

    /// The fencing token: creation revision of [`Mutex::key`], higher for each holder. 0 without a lock.
    pub fn revision(&self) -> i64 {
        self.claim.as_ref().map_or(0, |claim| claim.revision)
    }

    /// A transaction condition that is true while this session holds the lock.
    pub fn is_owner(&self) -> pb::Compare {
        // Without a key it must never be true: no key has this creation revision.
        let revision = self.claim.as_ref().map_or(-1, |claim| claim.revision);
        created(self.key(), revision)
    }

    /// Header of the response that granted the lock.
    pub fn header(&self) -> Option<&pb::ResponseHeader> {
        self.header.as_ref()
    }

    /// Puts this session's key into the queue; true when it is the first.
    async fn try_acquire(&mut self) -> Result<(Claim, bool), Error> {
        let key = key_of(&self.prefix, self.session.lease());
        self.claim = Some(Claim { key: key.clone(), revision: 0 });
        let claim = Put::new(key.clone(), "").lease(self.session.lease());
        let owner = first_created(&self.prefix);
        let txn = self.session.client().txn().when([created(&key, 0)]);
        let txn = txn.then([claim]).then([owner.clone()]).or_else([Get::new(key.clone()), owner]);
        let mut answer = txn.await?;
        let revision = match (answer.succeeded, take_range(&mut answer, 0).and_then(|kvs| kvs.into_iter().next())) {
            (false, Some(kv)) => kv.create_revision,
            _ => answer.header.as_ref().map_or(0, |header| header.revision),
        };
        let claim = Claim { key, revision };
        self.claim = Some(claim.clone());
        let owner = take_range(&mut answer, 1).and_then(|kvs| kvs.into_iter().next());
        let free = owner.is_none_or(|kv| kv.create_revision == revision);
        if free {
            self.header = answer.header;
        }
        Ok((claim, free))
    }
}

/// The key for a lease. A negative lease id is written with its sign, as in etcd's Go client.
fn key_of(prefix: &str, lease: i64) -> String {
    format!("{prefix}{}{:x}", if lease < 0 { "-" } else { "" }, lease.unsigned_abs())
}

/// Message of [`Mutex::try_lock`] when another session has the lock.
pub const LOCKED: &str = "mutex: Locked by another session";
/// Message of [`Mutex::lock`] when the session ended during the wait.
pub const SESSION_EXPIRED: &str = "mutex: session is expired";
/// Message of [`Mutex::unlock`] when the lock is not held.
pub const LOCK_RELEASED: &str = "mutex: lock has already been released";
/// Message of [`Election::proclaim`] when called by a session that does not lead.
pub const NOT_LEADER: &str = "election: not leader";
/// Message of [`Election::leader`] when there is no leader.
pub const NO_LEADER: &str = "election: no leader";

/// An election: one of the candidates under a name is the leader, and announces a value.
///
/// The leader is the candidate with the lowest creation revision, which is its [fencing token](Election::revision).
pub struct Election<'a> {
    session: &'a Session,
    prefix: String,
    claim: Option<Claim>,
    header: Option<pb::ResponseHeader>,
}

impl<'a> Election<'a> {
    /// The election named `name`; its keys are `name/<lease>`.
    pub fn new(session: &'a Session, name: &str) -> Election<'a> {
        Election { session, prefix: format!("{name}/"), claim: None, header: None }
    }

    /// Resumes leadership, for example after a restart of the process, with the key and revision from then.
    pub fn resume(session: &'a Session, name: &str, leader_key: &str, leader_revision: i64) -> Election<'a> {
        let claim = Claim { key: leader_key.to_owned(), revision: leader_revision };
        Election { claim: Some(claim), ..Election::new(session, name) }
    }

    /// Becomes a candidate and waits until it is elected; [`Election::leader`] then returns `value`. If the wait fails,
    /// the candidacy is withdrawn; if the returned future is dropped, call [`Election::resign`] or close the session to
    /// withdraw it.
    ///
    /// # Errors
    /// The errors of the calls.
    pub async fn campaign(&mut self, value: impl Into<Bytes>) -> Result<(), Error> {
        let value = value.into();
        let client = self.session.client();
        let key = key_of(&self.prefix, self.session.lease());
        self.claim = Some(Claim { key: key.clone(), revision: 0 });
        let candidacy = Put::new(key.clone(), value.clone()).lease(self.session.lease());
        let txn = client.txn().when([created(&key, 0)]).then([candidacy]).or_else([Get::new(key.clone())]);
        let mut answer = txn.await?;
        let mut revision = answer.header.as_ref().map_or(0, |header| header.revision);
        let existing_key = take_range(&mut answer, 0).and_then(|kvs| kvs.into_iter().next());
        if let (false, Some(kv)) = (answer.succeeded, existing_key) {
            revision = kv.create_revision;
            self.claim = Some(Claim { key: key.clone(), revision });
            if kv.value != value
                && let Err(error) = self.proclaim(value).await
            {
                self.withdraw().await;
                return Err(error);
            }
        }
        self.claim = Some(Claim { key, revision });
        if let Err(error) = wait_deletes(client, &self.prefix, revision - 1).await {
            self.withdraw().await;
            return Err(error);
        }
        self.header = answer.header;
        Ok(())
    }

    /// Announces a new value as the leader.
    ///
    /// # Errors
    /// `election: not leader`, see [`NOT_LEADER`].
    pub async fn proclaim(&mut self, value: impl Into<Bytes>) -> Result<(), Error> {
        let Some(claim) = &self.claim else { return Err(Error::client(NOT_LEADER)) };
        let put = Put::new(claim.key.clone(), value).lease(self.session.lease());
        let txn = self.session.client().txn().when([created(&claim.key, claim.revision)]).then([put]);
        let answer = txn.await?;
        if !answer.succeeded {
            self.claim = None;
            return Err(Error::client(NOT_LEADER));
        }
        self.header = answer.header;
        Ok(())
    }

    /// Resigns as leader, or withdraws the candidacy. Otherwise does nothing.
    ///
    /// # Errors
    /// The errors of the call.
    pub async fn resign(&mut self) -> Result<(), Error> {
        let Some(claim) = self.claim.take() else { return Ok(()) };
        // If the creation got no response, only the key is known; the lease in it makes it ours.
        let ours = (claim.revision != 0).then(|| created(&claim.key, claim.revision));
        let txn = self.session.client().txn().when(ours).then([Delete::new(claim.key)]);
        self.header = txn.await?.header;
        Ok(())
    }

    /// Cleans up after an error, which remains the one to report. A remaining candidacy ends with the session.
    async fn withdraw(&mut self) {
        let _ = tokio::time::timeout(self.session.ttl(), self.resign()).await;
    }

    /// The current leader's key and value.
    ///
    /// # Errors
    /// `election: no leader`, see [`NO_LEADER`].
    pub async fn leader(&self) -> Result<pb::RangeResponse, Error> {
        let answer = first_created(&self.prefix).on(self.session.client()).await?;
        if answer.kvs.is_empty() { Err(Error::client(NO_LEADER)) } else { Ok(answer) }
    }

    /// Follows the leaders' announcements from now on.
    pub fn observe(&self) -> Observer {
        Observer::new(self.session.client(), &self.prefix)
    }

    /// This session's key as leader or candidate; empty when it is neither.
    pub fn key(&self) -> &str {
        self.claim.as_ref().map_or("", |claim| &claim.key)
    }

    /// The fencing token: creation revision of [`Election::key`], higher for each leader. 0 when neither leader nor
    /// candidate.
    pub fn revision(&self) -> i64 {
        self.claim.as_ref().map_or(0, |claim| claim.revision)
    }

    /// Header of the response to the last announcement.
    pub fn header(&self) -> Option<&pb::ResponseHeader> {
        self.header.as_ref()
    }
}

/// Follows an election without taking part: returns the current leader's value first, then all its announcements in
/// order. When the leader changes, values may be skipped, but never the latest one.
pub struct Observer {
    client: Client,
    prefix: String,
    /// The watch on the current leader's key.
    following: Option<Watcher>,
    /// Announcements not returned yet.
    announced: VecDeque<pb::RangeResponse>,
}

impl Observer {
    /// Observes the election whose keys begin with `prefix`, which ends in `/`.
    fn new(client: &Client, prefix: &str) -> Observer {
        let (client, prefix) = (client.clone(), prefix.to_owned());
        Observer { client, prefix, following: None, announced: VecDeque::new() }
    }

    /// Observes the election named `name`, without a session.
    pub fn of(client: &Client, name: &str) -> Observer {
        Observer::new(client, &format!("{name}/"))
    }

    /// The next announced value: one key-value, and the header of the response that contained it.
    ///
    /// # Errors
    /// The errors of the calls and of the watch; the observer can still be used afterwards.
    pub async fn next(&mut self) -> Result<pb::RangeResponse, Error> {
        loop {
            if let Some(next) = self.announced.pop_front() {
                return Ok(next);
            }
            let Some(watcher) = &mut self.following else { return self.find().await };
            match watcher.answer().await {
                Ok(answer) => {
                    for event in answer.events {
                        if event.r#type == i32::from(mvccpb::event::EventType::Delete) {
                            // Look for the next leader.
                            self.following = None;
                            break;
                        }
                        self.announced.extend(event.kv.map(|kv| announcement(answer.header, kv)));
                    }
                }
                // The missed values are gone; only the current one matters.
                Err(WatchError::Compacted(_)) => self.following = None,
                Err(error) => {
                    self.following = None;
                    return Err(error.into());
                }
            }
        }
    }

    /// Finds the current leader, or waits for the first candidate, and starts following it.
    async fn find(&mut self) -> Result<pb::RangeResponse, Error> {
        let found = first_created(&self.prefix).on(&self.client).await?;
        let revision = found.header.as_ref().map_or(0, |header| header.revision);
        let (header, kv) = match found.kvs.into_iter().next() {
            Some(kv) => (found.header, kv),
            None => self.first_candidate_after(revision).await?,
        };
        let after = header.as_ref().map_or(kv.mod_revision, |header| header.revision) + 1;
        self.following = Some(self.client.watch([Watch::new(kv.key.clone()).start_revision(after)]));
        Ok(announcement(header, kv))
    }

    /// Waits for the first key put after `revision`, when there was none. One response may contain several; the
    /// returned header has the revision of this one.
    async fn first_candidate_after(
        &self,
        revision: i64,
    ) -> Result<(Option<pb::ResponseHeader>, mvccpb::KeyValue), Error> {
        let any = Watch::new(self.prefix.clone()).prefix().start_revision(revision).no_delete();
        let mut watcher = self.client.watch([any]);
        loop {
            let answer = watcher.answer().await?;
            if let Some(kv) = answer.events.into_iter().find_map(|event| event.kv) {
                let revision = kv.mod_revision;
                return Ok((answer.header.map(|header| pb::ResponseHeader { revision, ..header }), kv));
            }
        }
    }
}

/// Formats a value as the response to a range on the leader's key. As in Go, `count` is not set.
fn announcement(header: Option<pb::ResponseHeader>, kv: mvccpb::KeyValue) -> pb::RangeResponse {
    pb::RangeResponse { header, kvs: vec![kv], ..Default::default() }
}

/// Waits until no key under the prefix was created at or before `max_revision`. It always waits for the youngest of
/// them, so that a queue of waiters wakes one at a time.
async fn wait_deletes(client: &Client, prefix: &str, max_revision: i64) -> Result<(), Error> {
    loop {
        let youngest = Get::new(prefix.to_owned()).prefix().sort(SortTarget::Create, SortOrder::Descend).limit(1);
        let before = youngest.max_create_revision(max_revision).on(client).await?;
        let Some(last) = before.kvs.first() else { return Ok(()) };
        let revision = before.header.as_ref().map_or(0, |header| header.revision);
        let mut watcher = client.watch([Watch::new(last.key.clone()).start_revision(revision)]);
        let deleted = i32::from(mvccpb::event::EventType::Delete);
        loop {
            match watcher.answer().await {
                Ok(answer) if answer.events.iter().any(|event| event.r#type == deleted) => break,
                Ok(_) => {}
                // Compacted between the range and the watch: read again.
                Err(WatchError::Compacted(_)) => break,
                Err(error) => return Err(error.into()),
            }
        }
    }
}

/// The oldest key with this prefix.
fn first_created(prefix: &str) -> Get {
    Get::new(prefix.to_owned()).prefix().sort(SortTarget::Create, SortOrder::Ascend).limit(1)
}

/// A condition: the key was created at this revision; with 0, it does not exist.
fn created(key: &str, revision: i64) -> pb::Compare {
    compare::create_revision(key.to_owned(), Is::Equal, revision)
}

/// Key-values returned by the range that was operation number `at` of a transaction.
fn take_range(answer: &mut pb::TxnResponse, at: usize) -> Option<Vec<mvccpb::KeyValue>> {
    match answer.responses.get_mut(at)?.response.as_mut()? {
        pb::response_op::Response::ResponseRange(range) => Some(std::mem::take(&mut range.kvs)),
        _ => None,
    }
}
