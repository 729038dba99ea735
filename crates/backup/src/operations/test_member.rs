//! The temporary member of a drill. It runs behind sockets that no other process can reach, and is asked for its `HashKV` on
//! the peer interface, which requires no user or password, whatever the cluster requires of clients.

use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use http::header::{CONNECTION, HOST};
use http::{Request, StatusCode};
use http_body_util::BodyExt;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::net::UnixStream;

use crate::repository::drills::{DrillError, DrillErrorKind};

/// Time limit for a member to start and respond.
const TIMEOUT: Duration = Duration::from_secs(600);
/// Interval between two attempts to reach it.
const PAUSE: Duration = Duration::from_millis(100);

const NAME: &str = "drill";
/// Sockets in the member's working directory, because the full path could exceed the limit for sockets.
const PEER: &str = "unix://localhost:1";
const PEER_SOCKET: &str = "localhost:1";
const CLIENT: &str = "unix://localhost:2";

/// A running member, which is killed on drop.
pub struct TestMember<'s> {
    scratch: &'s Path,
    child: Child,
}

impl<'s> TestMember<'s> {
    /// The name of the temporary member.
    pub const NAME: &'static str = NAME;
    /// Its peer URL.
    pub const PEER_URL: &'static str = PEER;

    /// Starts the running program as a server on the data directory `scratch/member`.
    ///
    /// # Errors
    /// The process cannot be started.
    pub fn start(scratch: &'s Path) -> Result<Self, DrillError> {
        let wrong =
            |error| DrillError { kind: DrillErrorKind::Other, message: format!("cannot start the member: {error}") };
        let log =
            std::fs::File::options().write(true).create(true).truncate(true).mode(0o600).open(scratch.join("log"));
        let log = log.map_err(wrong)?;
        // Runs this same program, even if its file has been replaced since it started. Flags for another member in the
        // environment are removed.
        let mut program = Command::new("/proc/self/exe");
        program.arg0("dolmen").env_clear().current_dir(scratch).stdin(Stdio::null());
        program.args(["serve", "--name", NAME, "--data-dir", "member", "--initial-cluster", &format!("{NAME}={PEER}")]);
        program.args(["--listen-peer-urls", PEER, "--initial-advertise-peer-urls", PEER]);
        program.args(["--listen-client-urls", CLIENT, "--advertise-client-urls", CLIENT]);
        let child = program.stdout(Stdio::null()).stderr(log).spawn().map_err(wrong)?;
        Ok(Self { scratch, child })
    }

    /// Waits until the member responds. Leases that expire in the meantime create later revisions, which are not
    /// included.
    ///
    /// # Errors
    /// The member ends, does not respond in time, or lacks the revision.
    pub fn hash_kv(&mut self, revision: i64) -> Result<u64, DrillError> {
        let begin = Instant::now();
        loop {
            let refused = match ask(self.scratch, revision) {
                Ok(Answer::Hash(hash)) => return Ok(hash),
                Ok(Answer::Refused(why)) => Some(format!("has no HashKV of revision {revision}: {why}")),
                // It is not reachable yet, or still reads its store.
                Ok(Answer::NotYet) | Err(_) => None,
            };
            let status = self.child.try_wait().ok().flatten();
            if status.is_some_and(|status| status.signal() == Some(Signal::KILL.as_raw())) {
                let message = "the member that was restored was killed, as when memory runs out: a drill needs as much \
                               memory as a member";
                return Err(DrillError { kind: DrillErrorKind::Other, message: message.into() });
            }
            let ended = status.map(|status| format!("ended ({status})"));
            let late = (begin.elapsed() > TIMEOUT).then(|| "does not answer".to_owned());
            if let Some(what) = refused.or(ended).or(late) {
                let log = std::fs::read_to_string(self.scratch.join("log")).unwrap_or_default();
                let last = log.lines().next_back().unwrap_or("(empty log)");
                let message = format!("the member that was restored {what}; its log ends with: {last}");
                return Err(DrillError { kind: DrillErrorKind::Damaged, message });
            }
            std::thread::sleep(PAUSE);
        }
    }
}

impl Drop for TestMember<'_> {
    fn drop(&mut self) {
        // No clean shutdown is needed, because the temporary member's data is discarded.
        let _gone = self.child.kill().and_then(|()| self.child.wait());
    }
}

/// A member's response to the request for a hash.
#[derive(Debug, PartialEq, Eq)]
enum Answer {
    Hash(u64),
    /// Retrying is pointless.
    Refused(String),
    NotYet,
}

fn ask(scratch: &Path, revision: i64) -> io::Result<Answer> {
    let folder = std::fs::File::open(scratch)?;
    let socket = format!("/proc/self/fd/{}/{PEER_SOCKET}", folder.as_raw_fd());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let member = UnixStream::connect(socket).await?;
        tokio::time::timeout(TIMEOUT, request_hash(member, revision)).await?.map_err(io::Error::other)
    })
}

async fn request_hash(member: UnixStream, revision: i64) -> hyper::Result<Answer> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(member)).await?;
    tokio::spawn(connection);
    let request = Request::get("/members/hashkv").header(HOST, "localhost").header(CONNECTION, "close");
    let request = request.body(json!({ "revision": revision }).to_string()).expect("its path and headers are valid");
    let (head, body) = sender.send_request(request).await?.into_parts();
    let body = body.collect().await?.to_bytes();
    Ok(read_answer(head.status, &String::from_utf8_lossy(&body)))
}

fn read_answer(status: StatusCode, body: &str) -> Answer {
    match status {
        StatusCode::OK => {
            let hash = serde_json::from_str(body).ok().and_then(|answer: Value| answer["hash"].as_u64());
            hash.map_or(Answer::NotYet, Answer::Hash)
        }
        // A revision that does not exist yet may still be applied from the log.
        StatusCode::BAD_REQUEST if body.contains("compacted") => Answer::Refused(body.trim().to_owned()),
        _ => Answer::NotYet,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_that_is_killed_says_nothing_about_the_backup() {
        let scratch = tempfile::tempdir().expect("a folder");
        for (script, kind) in [("kill -KILL $$", DrillErrorKind::Other), ("exit 65", DrillErrorKind::Damaged)] {
            let child = Command::new("sh").args(["-c", script]).spawn().expect("there is a shell");
            let mut member = TestMember { scratch: scratch.path(), child };
            assert_eq!(member.hash_kv(1).expect_err("it has ended").kind, kind);
        }
    }

    #[test]
    fn hash_responses_are_classified() {
        assert_eq!(
            read_answer(StatusCode::OK, r#"{"compact_revision":3,"hash":77,"hash_revision":5}"#),
            Answer::Hash(77)
        );
        let compacted = "mvcc: required revision has been compacted";
        assert_eq!(read_answer(StatusCode::BAD_REQUEST, &format!("{compacted}\n")), Answer::Refused(compacted.into()));
        assert_eq!(
            read_answer(StatusCode::BAD_REQUEST, "mvcc: required revision is a future revision\n"),
            Answer::NotYet
        );
        assert_eq!(read_answer(StatusCode::SERVICE_UNAVAILABLE, ""), Answer::NotYet);
        assert_eq!(read_answer(StatusCode::OK, ""), Answer::NotYet);
    }
}
