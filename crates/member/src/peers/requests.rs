//! Requests to the peer ports of all other members. They are sent concurrently, and the responses are in the order of
//! the members.

use std::time::Duration;

use bytes::Bytes;
use dolmen_mvcc::HashKv;
use dolmen_node::Membership;
use dolmen_transport::{PeerClient, PeerUrl};
use dolmen_types::MemberId;
use serde_json::Value;

use super::ANSWER_TIMEOUT;

/// etcd's peer protocol has no code for this error: its text is the protocol.
const FUTURE_REVISION: &str = "mvcc: required revision is a future revision";

/// A member and its peer URLs.
pub type Other = (MemberId, Vec<String>);

/// All members except `own`.
pub fn of(members: &Membership, own: MemberId) -> Vec<Other> {
    let others = members.members.values().filter(|member| member.id != own);
    others.map(|member| (member.id, member.peer_urls.clone())).collect()
}

/// A member's response at one of Dolmen's own paths.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerReply {
    Said(Bytes),
    /// The member runs etcd, which does not serve this path.
    FromEtcd,
    Nothing,
}

impl PeerReply {
    /// The message in the response; `None` if there is no response, or it is malformed.
    pub fn decode<T: serde::de::DeserializeOwned>(&self) -> Option<T> {
        match self {
            Self::Said(json) => dolmen_transport::ext::decode(json),
            Self::FromEtcd | Self::Nothing => None,
        }
    }
}

/// Requests one of Dolmen's own paths from `others`.
pub async fn get(client: &PeerClient, others: &[Other], path: &'static str) -> Vec<(MemberId, PeerReply)> {
    let asked = ask(client, others, move |client, urls| async move {
        for url in urls.iter().filter_map(|url| PeerUrl::parse(url).ok()) {
            if let Ok(word) = client.get_own(&url, path, ANSWER_TIMEOUT).await {
                return word.map_or(PeerReply::FromEtcd, PeerReply::Said);
            }
        }
        PeerReply::Nothing
    });
    asked.await.into_iter().map(|(id, word)| (id, word.unwrap_or(PeerReply::Nothing))).collect()
}

/// Why a member gave no hash.
#[derive(Clone, Debug, thiserror::Error, PartialEq, Eq)]
pub enum NoHash {
    /// It has not reached the revision.
    #[error("{FUTURE_REVISION}")]
    Behind,
    #[error("{0}")]
    Other(String),
}

impl NoHash {
    fn of_response(body: &[u8]) -> Self {
        let text = String::from_utf8_lossy(body).trim().to_owned();
        if text.ends_with(FUTURE_REVISION) { Self::Behind } else { Self::Other(text) }
    }
}

/// Requests `HashKV` at `revision` from `others`, as etcd does.
///
/// `work`: for how long they are expected to hash, which grows with the store. They get twice that, on top of the usual limit.
pub async fn hashes(
    client: &PeerClient,
    cluster: u64,
    others: &[Other],
    revision: i64,
    work: Duration,
) -> Vec<(MemberId, Result<HashKv, NoHash>)> {
    let limit = ANSWER_TIMEOUT + 2 * work;
    let asked =
        ask(client, others, move |client, urls| async move { hash(&client, cluster, &urls, revision, limit).await });
    let unasked = || Err(NoHash::Other("not asked".to_owned()));
    asked.await.into_iter().map(|(id, answer)| (id, answer.unwrap_or_else(unasked))).collect()
}

/// Runs `question` with the peer URLs of all members concurrently; `None` if it panicked.
pub async fn ask<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
    client: &PeerClient,
    others: &[Other],
    question: impl Fn(PeerClient, Vec<String>) -> F,
) -> Vec<(MemberId, Option<T>)> {
    let asked: Vec<_> =
        others.iter().map(|(id, urls)| (*id, tokio::spawn(question(client.clone(), urls.clone())))).collect();
    let mut answers = Vec::with_capacity(asked.len());
    for (id, answer) in asked {
        answers.push((id, answer.await.ok()));
    }
    answers
}

/// Returns the response of the first URL that gives one.
async fn hash(
    client: &PeerClient,
    cluster: u64,
    urls: &[String],
    revision: i64,
    limit: Duration,
) -> Result<HashKv, NoHash> {
    let mut reason = NoHash::Other("no peer URL".to_owned());
    for text in urls {
        let Ok(url) = PeerUrl::parse(text) else { continue };
        reason = match client.get_hashkv(&url, cluster, revision, limit).await {
            Ok(answer) if answer.status == 200 => match parse(&answer.body) {
                Some(hash) => return Ok(hash),
                None => NoHash::Other(format!("{text} did not return a hash")),
            },
            Ok(answer) => NoHash::of_response(&answer.body),
            Err(error) => NoHash::Other(error.to_string()),
        };
    }
    Err(reason)
}

fn parse(json: &[u8]) -> Option<HashKv> {
    let json: Value = serde_json::from_slice(json).ok()?;
    // Go omits fields that are 0.
    let number = |value: &Value| value.as_i64().unwrap_or(0);
    json.is_object().then(|| HashKv {
        hash: number(&json["hash"]) as u32,
        compact_revision: number(&json["compact_revision"]),
        hash_revision: number(&json["hash_revision"]),
        revision: number(&json["header"]["revision"]),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_member_with_a_large_store_is_given_time_to_hash() {
        use tokio::io::AsyncWriteExt as _;
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let others = [(MemberId::new(2).unwrap(), vec![format!("http://{}", listener.local_addr().unwrap())])];
        let slow = async {
            let (mut asked, _) = listener.accept().await.unwrap();
            tokio::time::sleep(ANSWER_TIMEOUT + Duration::from_millis(500)).await;
            asked.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 10\r\n\r\n{\"hash\":7}").await.unwrap();
            asked
        };
        let client = PeerClient::new(None, ANSWER_TIMEOUT, None);
        let (answers, _open) = tokio::join!(hashes(&client, 1, &others, 9, Duration::from_secs(30)), slow);
        assert_eq!(answers[0].1.as_ref().map(|theirs| theirs.hash), Ok(7));
    }

    #[test]
    fn only_etcds_error_for_a_future_revision_means_that_a_member_is_behind() {
        assert_eq!(NoHash::of_response(b"mvcc: required revision is a future revision\n"), NoHash::Behind);
        assert_ne!(NoHash::of_response(b"mvcc: required revision has been compacted\n"), NoHash::Behind);
    }

    #[test]
    fn a_hash_reads_as_go_writes_it() {
        let told = br#"{"header":{"revision":9},"hash":4000000000,"compact_revision":-1,"hash_revision":7}"#;
        let hash = HashKv { hash: 4_000_000_000, compact_revision: -1, hash_revision: 7, revision: 9 };
        assert_eq!(parse(told), Some(hash));
        assert_eq!((parse(b"[]"), parse(b"junk")), (None, None));
    }
}
