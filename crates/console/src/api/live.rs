//! The streaming calls: a search, and live changes under a prefix.

use std::rc::Rc;
use std::time::Duration;

use dolmen_admin::browse::pages::Pages;
use dolmen_admin::browse::{prefix_range, search};
use dolmen_admin::readable;
use dolmen_client::history::{SearchMatch, SearchRequest, SearchResponse};
use dolmen_client::mvccpb::event::EventType;
use dolmen_client::{Watch, WatchError};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout_at};

use super::{Outcome, Reply, keys};
use crate::session::{LONG_TIMEOUT, Session};
use crate::wire::{Kind, Problem, Raw, Revision, raw};

/// Changes are sent this often.
const BATCH_TIME: Duration = Duration::from_millis(400);
/// Above this number of changes per batch, the watch is closed for [`BUSY_PAUSE`], so that it adds no load to a busy
/// member.
const BUSY_CHANGES: usize = 50;
const BUSY_PAUSE: Duration = Duration::from_secs(10);
/// Number of batches after which the stream ends. The page must then call again, which checks that it is still logged
/// in.
const BATCHES: usize = 500;

type Lines = mpsc::Sender<Outcome>;

/// Runs `work` until it ends or the browser leaves.
fn stream<F: Future<Output = Result<(), Problem>> + 'static>(work: impl FnOnce(Lines) -> F) -> Reply {
    // When the channel is full, `work` waits for the browser.
    let (lines, receiver) = mpsc::channel(4);
    let work = work(lines.clone());
    tokio::task::spawn_local(async move {
        let outcome = tokio::select! {
            outcome = work => outcome,
            () = lines.closed() => Ok(()),
        };
        if let Err(problem) = outcome {
            let _ = lines.send(Err(problem)).await;
        }
    });
    Reply::Many(receiver)
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Query {
    prefix: Raw,
    text: Raw,
    values: bool,
    from: Raw,
    revision: Revision,
    reveal: bool,
}

pub fn search(session: Rc<Session>, query: Query) -> Reply {
    stream(|lines| async move {
        let Query { prefix: Raw(prefix), text: Raw(text), values, from: Raw(from), revision, reveal } = query;
        let client = session.client_at(revision.0).await?.with_timeout(Some(LONG_TIMEOUT));
        let mut pages = Pages { client: &client, readable: &session.readable().await, revision: revision.0 };
        let shown = |found: &SearchMatch| {
            let child = found.key.as_ref()?;
            let is_masked = found.in_value && !reveal && readable::is_secret(&child.key, b"");
            (!is_masked).then(|| json!({"child": keys::child(child), "inValue": found.in_value}))
        };
        let report = async |SearchResponse { header, matches, examined, next }| {
            let matches: Value = matches.iter().filter_map(&shown).collect();
            let revision = header.map(|header| header.revision.to_string());
            let line = json!({"matches": matches, "examined": examined, "next": raw(next), "revision": revision});
            lines.send(Ok(line)).await.is_ok()
        };
        let request = SearchRequest { prefix, text, values, from, ..SearchRequest::default() };
        Ok(search::search(&mut pages, request, report).await?)
    })
}

pub fn changes(session: Rc<Session>, Query { prefix, .. }: Query) -> Reply {
    stream(|lines| async move {
        let ranges = session.readable().await.clip(&prefix_range(&prefix.0));
        if ranges.is_empty() {
            return Err(Problem::new(Kind::Denied, "you may read no key with this prefix"));
        }
        let client = session.quorum().await?.with_require_leader();
        let watch = || client.watch(ranges.iter().map(|(key, end)| Watch::new(key.clone()).range_end(end.clone())));
        let mut watcher = watch();
        for _ in 0..BATCHES {
            let (mut changes, end) = (Vec::new(), Instant::now() + BATCH_TIME);
            while changes.len() <= BUSY_CHANGES
                && let Ok(answer) = timeout_at(end, watcher.answer()).await
            {
                changes.extend(answer.map_err(ended)?.events.into_iter().take(BUSY_CHANGES + 1).map(|event| {
                    let (is_deleted, kv) = (event.r#type == EventType::Delete as i32, event.kv.unwrap_or_default());
                    let (key, is_new) = (raw(kv.key), kv.version == 1);
                    json!({"key": key, "revision": kv.mod_revision.to_string(), "deleted": is_deleted, "created": is_new})
                }));
            }
            let is_busy = changes.len() > BUSY_CHANGES;
            let line = Ok(json!({"changes": changes, "busy": is_busy}));
            if is_busy {
                drop(watcher);
                let _ = lines.send(line).await;
                sleep(BUSY_PAUSE).await;
                watcher = watch();
            } else {
                let _ = lines.send(line).await;
            }
        }
        Ok(())
    })
}

fn ended(error: WatchError) -> Problem {
    match error {
        WatchError::Canceled(error) | WatchError::Lost(error) => error.into(),
        WatchError::Compacted(_) | WatchError::FutureRevision => {
            Problem::new(Kind::Unavailable, "the watch fell behind")
        }
    }
}
