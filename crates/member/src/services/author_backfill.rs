//! Copies the authors of earlier revisions from other members, because snapshots do not contain them.

use std::time::Duration;

use dolmen_node::{Backfill, Handle};
use dolmen_proto::dolmen::v1::AuthorBlocks;
use dolmen_transport::ext::AuthorsQuery;
use prost::Message;
use tokio::time::{Instant, sleep};

use super::Services;
use super::history_backfill::ask;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The pause between requests for the same authors doubles up to this. After an upgrade or a restore, no member has
/// them.
const MAX_PAUSE: Duration = Duration::from_secs(600);

/// Copies missing authors until the member stops.
pub async fn run(services: Services) {
    let (mut asked, mut pause, mut retry_at) = (0, POLL_INTERVAL, Instant::now());
    loop {
        sleep(POLL_INTERVAL).await;
        let floor = services.node.reader().history_floor();
        let Some(before) = services.node.authors().missing_before(floor) else { continue };
        if before != asked {
            (asked, pause) = (before, POLL_INTERVAL);
        } else if Instant::now() < retry_at {
            continue;
        }
        copy(&services, before).await;
        pause = MAX_PAUSE.min(2 * pause);
        retry_at = Instant::now() + pause;
    }
}

/// Copies the blocks of author records from the first member that has any. If another has older ones, the next round
/// gets those.
async fn copy(services: &Services, before: i64) {
    for (member, urls) in services.others() {
        match ask(services, &urls, &AuthorsQuery { before }.path()).await {
            Ok(Some(AuthorBlocks { blocks })) if !blocks.is_empty() => {
                tracing::info!(%member, before, "copied the authors of earlier revisions from another member");
                return services.node.backfill(Backfill::Authors(before, blocks));
            }
            Ok(_) => {}
            Err(error) => tracing::debug!(%member, error, "cannot ask a member for the authors of earlier revisions"),
        }
    }
}

/// The response to another member.
pub fn blocks(node: &Handle, AuthorsQuery { before }: AuthorsQuery) -> Vec<u8> {
    AuthorBlocks { blocks: node.authors().blocks_before(before) }.encode_to_vec()
}
