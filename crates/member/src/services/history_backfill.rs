//! Copies the history that a member lacks from another one, over [`PAST_PATH`]; [`history_backfill`] decides. After an
//! interruption, the copy starts again a little later.
//!
//! After a start, this service also determines the order in which records were superseded, which decides what is
//! removed first when the history exceeds its limits.

use std::sync::Arc;
use std::time::Duration;

use dolmen_env::RealClock;
use dolmen_node::services::history_backfill::{self, Action, Input, Transfer};
use dolmen_node::{Backfill, Handle};
use dolmen_proto::dolmen::v1::PastPage;
use dolmen_revlog::Deaths;
use dolmen_transport::PeerUrl;
use dolmen_transport::ext::{HistoryQuery, PAST_PATH};
use dolmen_types::{error_chain, hex_id};
use prost::Message;
use tokio::sync::{Mutex, Semaphore};
use tokio::time::sleep;

use super::Services;
use crate::peers::requests::{self, Other};

/// Interval for checking whether there is something to copy.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Pause after a failure, or when no member has a longer history.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// Time limit for one page.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Approximate size of the payloads in a page, in bytes.
const PAGE: usize = 1 << 20;
/// Maximum size of a batch for the store: a segment is rewritten for each.
const MAX_BATCH_BYTES: usize = 16 << 20;

/// Copies missing history until the member stops. `copying` is locked meanwhile, because a copy fails if the oldest
/// history is dropped.
pub async fn run(services: Services, limit: u64, copying: Arc<Mutex<()>>) {
    let ordering = copying.lock().await;
    if services.node.reader().sizes().history_bytes > 0
        && let Ok(deaths) = deaths(&services, services.node.reader().history_floor()).await
    {
        services.node.backfill(Backfill::Order(deaths));
    }
    drop(ordering);
    loop {
        sleep(POLL_INTERVAL).await;
        let floor = services.node.reader().history_floor();
        if !history_backfill::is_needed(&services.node, floor) || !history_backfill::is_possible(&services.node, floor)
        {
            continue;
        }
        let Some((source, reaches)) = longest_history(&services, floor).await else {
            sleep(RETRY_INTERVAL).await;
            continue;
        };
        let from = hex_id(source.0.get());
        tracing::info!(from, revision = reaches, "copying the history of another member");
        let copied = {
            let _copying = copying.lock().await;
            copy(&services, &source, floor, limit).await
        };
        match copied {
            Ok(floor) => tracing::info!(from, revision = floor, "copied the history of another member"),
            Err(why) => {
                tracing::warn!(from, error = why, "cannot copy the history of another member; trying again later");
                sleep(RETRY_INTERVAL).await;
            }
        }
    }
}

/// The member with the longest history and its first revision, if that is before `floor`. Of equals, the first.
async fn longest_history(services: &Services, floor: i64) -> Option<(Other, i64)> {
    let others = services.others();
    let answers = requests::ask(&services.client, &others, |_, urls| {
        let services = services.clone();
        async move { ask::<PastPage>(&services, &urls, PAST_PATH).await }
    });
    let mut pages = Vec::new();
    for (other, (member, page)) in others.iter().zip(answers.await) {
        match page.unwrap_or(Ok(None)) {
            Ok(page) => pages.extend(page.map(|page| (other.clone(), page))),
            Err(error) => tracing::info!(%member, error, "cannot ask a member how much history it has"),
        }
    }
    history_backfill::choose_source(pages, floor)
}

/// Adds the part of `source`'s history before `floor` to the store. Returns the first revision of the resulting
/// history.
async fn copy(services: &Services, source: &Other, floor: i64, limit: u64) -> Result<i64, String> {
    let mut transfer = Transfer::new(&services.node, floor, limit, MAX_BATCH_BYTES);
    let mut input = Input::Continue;
    loop {
        input = match transfer.step(&services.node, RealClock::mono(), input) {
            Action::Send(step) => {
                services.node.backfill(step);
                Input::Continue
            }
            Action::Fetch { from, to } => Input::Page(fetch(services, source, HistoryQuery { from, to }).await),
            Action::Sleep(pause) => {
                sleep(pause).await;
                Input::Continue
            }
            Action::FindDeaths { floor } => Input::Deaths(deaths(services, floor).await?),
            Action::Done(result) => return result.map_err(|error| error.to_string()),
        };
    }
}

async fn deaths(services: &Services, floor: i64) -> Result<Deaths, String> {
    let (_turn, reader) = (services.heavy_turn().await, services.node.reader());
    let found = tokio::task::spawn_blocking(move || reader.deaths(floor)).await.map_err(|error| error.to_string())?;
    found.map_err(|error| error_chain(&error))
}

async fn fetch(services: &Services, source: &Other, query: HistoryQuery) -> Result<PastPage, String> {
    ask(services, &source.1, &query.path()).await?.ok_or_else(|| "the source member now runs etcd".to_owned())
}

/// Requests a page from a member; `None` if it runs etcd.
pub(super) async fn ask<M: Message + Default>(
    services: &Services,
    urls: &[String],
    path: &str,
) -> Result<Option<M>, String> {
    let mut error = "the member has no peer URL".to_owned();
    for url in urls.iter().filter_map(|url| PeerUrl::parse(url).ok()) {
        match services.auth.get(&services.client, &url, path, TIMEOUT).await {
            Ok(page) => return page.map(M::decode).transpose().map_err(|error| error.to_string()),
            Err(failed) => error = error_chain(&failed),
        }
    }
    Err(error)
}

/// The response at [`PAST_PATH`]. Without a query it contains no records. `None`: the store cannot be read.
pub async fn page(node: Handle, HistoryQuery { from, to }: HistoryQuery) -> Option<Vec<u8>> {
    /// Searching the store occupies a core, so only one request at a time does.
    static TURN: Semaphore = Semaphore::const_new(1);
    let _turn = TURN.acquire().await;
    let read = move || history_backfill::page(&node, from, to, PAGE).ok().map(|page| page.encode_to_vec());
    tokio::task::spawn_blocking(read).await.ok().flatten()
}
