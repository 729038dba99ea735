//! Authentication of members on the peer port, for the paths that return keys and values.
//!
//! Reaching the port proves nothing, and neither does a certificate, because one authority often signs clients too. A
//! member is the process that listens at a member's peer URL, so the server calls back:
//!
//! ```text
//!   a ── GET /dolmen/v1/record     X-Dolmen-Proof: <id of a> <nonce> ──> b
//!   a <── GET /dolmen/v1/confirm   X-Dolmen-Proof: <id of a> <nonce> ─── b   at the URL that b's membership lists for a
//!   a ── 200, if it is waiting for the request with this nonce ────────> b
//!   a <── the record ─────────────────────────────────────────────────── b
//! ```
//!
//! A nonce is valid for one confirmation, and only while its request is open.

use std::collections::HashSet;
use std::time::Duration;

use bytes::Bytes;
use dolmen_node::Membership;
use dolmen_transport::ext::{CONFIRM_PATH, CONFIRMED};
use dolmen_transport::{PeerClient, PeerUrl, RequestError};
use dolmen_types::{MemberId, error_chain, hex};
use http::{HeaderMap, HeaderName, HeaderValue};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

const PROOF: HeaderName = HeaderName::from_static("x-dolmen-proof");
/// Time limit for a callback to one URL, and for waiting until a callback may start.
const CALLBACK_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of concurrent callbacks, so that unauthenticated callers cannot use this member to flood another.
/// Further callbacks wait.
const MAX_CALLBACKS: usize = 4;

/// Why a request is not accepted as a member's.
#[derive(Debug, thiserror::Error)]
pub enum ProofError {
    #[error("the request carries no proof of membership; a member of an earlier release must be upgraded first")]
    Missing,
    #[error("{0} is not a member of this cluster")]
    NotMember(MemberId),
    #[error("too many requests are waiting to be verified")]
    Busy,
    #[error("member {id} did not confirm the request at its peer URL: {cause}")]
    Unconfirmed { id: MemberId, cause: String },
}

/// Proves this member's requests to others, and verifies theirs.
pub struct PeerAuth {
    own: MemberId,
    /// The proofs of this member's open requests.
    open: Mutex<HashSet<HeaderValue>>,
    callbacks: Semaphore,
}

/// Withdraws a proof when its request ends.
struct OpenRequest<'a>(&'a PeerAuth, HeaderValue);

impl Drop for OpenRequest<'_> {
    fn drop(&mut self) {
        self.0.open.lock().remove(&self.1);
    }
}

impl PeerAuth {
    /// `own`: the id of this member.
    pub fn new(own: MemberId) -> Self {
        Self { own, open: Mutex::default(), callbacks: Semaphore::new(MAX_CALLBACKS) }
    }

    /// Like [`PeerClient::get_own`], with a proof that the request comes from this member.
    ///
    /// # Errors
    /// There is no response, or the other member refuses.
    pub async fn get(
        &self,
        client: &PeerClient,
        url: &PeerUrl,
        path: &str,
        timeout: Duration,
    ) -> Result<Option<Bytes>, RequestError> {
        let mut nonce = [0; 16];
        dolmen_tls::provider().secure_random.fill(&mut nonce).expect("the kernel provides random bytes");
        let proof = HeaderValue::from_str(&format!("{} {}", self.own, hex(&nonce))).expect("hexadecimal digits");
        self.open.lock().insert(proof.clone());
        let _open = OpenRequest(self, proof.clone());
        client.get_own_with(url, path, HeaderMap::from_iter([(PROOF, proof)]), timeout).await
    }

    /// Answers a peer that calls [`CONFIRM_PATH`] to check that a request really came from this member. Returns true if
    /// the proof header is that of a request which this member has in flight. Each proof is confirmed only once.
    pub fn confirm(&self, headers: &HeaderMap) -> bool {
        headers.get(PROOF).is_some_and(|proof| self.open.lock().remove(proof))
    }

    /// Verifies that one of `members` has sent a request with these headers.
    ///
    /// # Errors
    /// See [`ProofError`].
    pub async fn verify(
        &self,
        client: &PeerClient,
        members: &Membership,
        headers: &HeaderMap,
    ) -> Result<(), ProofError> {
        let proof = headers.get(PROOF).ok_or(ProofError::Missing)?;
        let id = sender(proof).ok_or(ProofError::Missing)?;
        let member = members.members.get(&id).ok_or(ProofError::NotMember(id))?;
        let permit = tokio::time::timeout(CALLBACK_TIMEOUT, self.callbacks.acquire()).await;
        let _permit = permit.map_err(|_| ProofError::Busy)?;
        let mut cause = "it has no peer URL".to_owned();
        for url in member.peer_urls.iter().filter_map(|url| PeerUrl::parse(url).ok()) {
            let headers = HeaderMap::from_iter([(PROOF, proof.clone())]);
            cause = match client.get_own_with(&url, CONFIRM_PATH, headers, CALLBACK_TIMEOUT).await {
                // A proxy that answers 200 to everything confirms nothing.
                Ok(Some(body)) if body == CONFIRMED => return Ok(()),
                Ok(_) => "it runs etcd or an earlier release".to_owned(),
                Err(error) => error_chain(&error),
            };
        }
        Err(ProofError::Unconfirmed { id, cause })
    }
}

/// The member that a proof claims to be from.
fn sender(proof: &HeaderValue) -> Option<MemberId> {
    let (id, _nonce) = proof.to_str().ok()?.split_once(' ')?;
    MemberId::new(u64::from_str_radix(id, 16).ok()?)
}
