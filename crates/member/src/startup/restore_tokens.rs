//! Compares the restore tokens of founders. Members that were restored to different states have different ids, and could
//! only wait for each other; their tokens say how to restore all of them alike.

use std::collections::BTreeSet;
use std::path::Path;

use dolmen_backup::Token;
use dolmen_cli::redact::without_keys;
use dolmen_cli::shell::{self, Suggestion};
use dolmen_transport::PeerClient;
use dolmen_types::ClusterId;

use super::poll::{MAX_PAUSE, PolledMember, reports};
use crate::config::Config;

/// A member that was restored from a backup repository, before its first start.
pub struct Restored<'a> {
    pub config: &'a Config,
    pub client: &'a PeerClient,
    pub others: &'a [PolledMember],
    pub cluster_id: ClusterId,
    pub token: &'a str,
}

impl Restored<'_> {
    /// Waits until members that also wait for their first start have other states, and returns their tokens.
    pub async fn differs_from_founder(&self) -> BTreeSet<String> {
        loop {
            let tokens = self.other_tokens(true).await;
            if !tokens.is_empty() {
                return tokens;
            }
            tokio::time::sleep(MAX_PAUSE).await;
        }
    }

    /// The error message after [`Restored::differs_from_founder`]. All members name the latest state among them.
    pub async fn refusal(&self, mut tokens: BTreeSet<String>) -> String {
        // The others get the time to see this member's token, too.
        tokio::time::sleep(3 * MAX_PAUSE).await;
        tokens.extend(self.other_tokens(true).await.into_iter().chain([self.token.to_owned()]));
        let order = |text: &&String| text.parse::<Token>().ok().map(|it| (it.revision, it.index, it.first_revision));
        let latest = tokens.iter().max_by_key(order).map_or(self.token, String::as_str);
        let remedy = if latest == self.token {
            "This member has that token: restore the others with it, and start this one again".to_owned()
        } else {
            format!("Delete {}, and run `{}`", self.config.data_dir.display(), self.command(latest))
        };
        format!(
            "the members were restored to different states, because the archive or a relative time moved on between the \
             restores: {}. All need the same token, such as the latest of these, {latest}. {remedy}",
            tokens.iter().map(String::as_str).collect::<Vec<_>>().join(", ")
        )
    }

    /// An error message if the other members already run, and began with another state.
    pub async fn differs_from_running(&self) -> Option<String> {
        let theirs = self.other_tokens(false).await.pop_first()?;
        Some(format!(
            "the other members already run, and were restored with another token than this member. Delete {}, and restore it \
             with theirs: `{}`",
            self.config.data_dir.display(),
            self.command(&theirs)
        ))
    }

    /// The differing tokens of members that wait for their first start, or else of those that run.
    async fn other_tokens(&self, are_waiting: bool) -> BTreeSet<String> {
        let reports = reports(self.client, self.others).await.into_iter().filter(|report| report.asking == are_waiting);
        let others = reports.filter(|report| report.cluster_id() != Some(self.cluster_id));
        others.filter_map(|report| report.restore_token).filter(|token| token != self.token).collect()
    }

    fn command(&self, token: &str) -> Suggestion {
        let (config, options) = (self.config, super::restore::options(self.config));
        let configured = config.restore_from.as_ref().map(|from| &from.url);
        let configured = configured.or_else(|| config.backup.as_ref()?.urls.first());
        let needs_key = configured.is_some_and(|url| url.contains("encrypt-to=") && !url.contains("identity="));
        // There may be no `dolmen` beside a link. The link's path may be one in a container, so only its name counts.
        let is_link = Path::new(&shell::started_as()).ends_with("etcd");
        Suggestion::elsewhere(if is_link { "etcdutl restore" } else { "dolmen restore" })
            .arg(token)
            .flag("repo", &configured.map_or("REPOSITORY".into(), |url| without_keys(url)))
            .flag("identity", if needs_key { "KEY_FILE" } else { "" })
            .flag("name", &options.name)
            .flag("data-dir", &options.data_dir.display().to_string())
            .flag("wal-dir", &options.wal_dir.map(|dir| dir.display().to_string()).unwrap_or_default())
            .flag("initial-cluster", &options.initial_cluster)
            .flag("initial-cluster-token", &options.initial_cluster_token)
            .flag("initial-advertise-peer-urls", &options.initial_advertise_peer_urls.join(","))
    }
}
