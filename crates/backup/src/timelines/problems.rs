//! What a member reports about its timeline although its backups succeed.

use dolmen_cli::redact::without_keys;
use dolmen_cli::shell::Suggestion;
use dolmen_machine::Origin;

use crate::timelines::site::Site;
use crate::timelines::standing::{Standing, Timeline};

impl Site {
    /// Why `latest` would not restore the cluster that writes the timeline `own`; `None` if it would, or is not meant to.
    pub fn conflict(&self, own: &Timeline) -> Option<String> {
        let current = || self.timelines().iter().filter(|one| one.standing.is_current());
        let listed = || current().map(|one| self.describe(one)).collect::<Vec<_>>().join("; ");
        let (id, choose) = (&own.id, self.choose_command(&own.id));
        match own.standing {
            Standing::Latest | Standing::Practice | Standing::Removed => None,
            Standing::SetAside if own.is_practice => None,
            Standing::Disputed => Some(format!(
                "backup timeline conflict: a restore of latest is refused, because it could mean: {}. This cluster writes {id}. \
                 If it is the one to keep, run `{choose}`",
                listed()
            )),
            Standing::Replaced | Standing::SetAside | Standing::Empty => Some(format!(
                "backup timeline conflict: a restore of latest would not use the backups of this cluster, whose timeline \
                 {id} is {}. It would use timeline {}. If this cluster has lost that data, stop it and restore \
                 latest. Otherwise give this cluster another --backup-repo, or make it the latest with `{choose}`",
                own.standing.name(),
                listed()
            )),
        }
    }

    /// Describes the archived revisions that a cluster lacks because it was rescued from a member that was behind, or
    /// restored with a token that had been used before. Choosing its timeline accepts the loss.
    pub fn lost_writes(&self, own: &Timeline) -> Option<String> {
        let (ahead, last) = self.timeline_ahead_of(own)?;
        let (first, id, advice) = (own.began_with(), &ahead.id, self.advice_on_loss(ahead, own));
        Some(format!(
            "this cluster started behind its backups: it began at revision {first}, and lacks the writes of timeline {id} \
             up to revision {last}. {advice}"
        ))
    }

    /// The timeline that has the [lost writes](Self::lost_writes), and the last of their revisions.
    pub(crate) fn timeline_ahead_of<'s>(&'s self, own: &'s Timeline) -> Option<(&'s Timeline, i64)> {
        let all = self.timelines();
        let parent = own.lineage(all).nth(1).filter(|_| !own.is_practice)?;
        let counts = |one: &&Timeline| one.has_real_backups() && one.standing != Standing::SetAside;
        let (ahead, last) = if own.origin == Origin::Rescue {
            (Some(parent).filter(counts)?, own.parent.as_ref()?.reached)
        } else {
            let earlier = all.iter().take_while(|one| one.id != own.id).filter(counts);
            let siblings = earlier.filter(|one| one.lineage(all).skip(1).any(|ancestor| ancestor.id == parent.id));
            siblings.map(|one| (one, one.last_revision)).max_by_key(|(_, last)| *last)?
        };
        (last > own.began_with()).then_some((ahead, last))
    }

    pub(crate) fn advice_on_loss(&self, ahead: &Timeline, own: &Timeline) -> String {
        let restore = Suggestion::elsewhere("dolmen restore")
            .switch("plan")
            .flag("timeline", &ahead.id)
            .flag("repo", &without_keys(self.url()));
        let choose = self.choose_command(&own.id);
        format!("To recover the missing writes, begin with `{restore}`. To accept their loss, run `{choose}`")
    }

    /// Whether the URL names no recipients, although a cluster or its ancestors have encrypted bases here.
    pub fn drops_encryption(&self, cluster_id: &str) -> bool {
        let own = self.timelines().iter().filter(|one| one.cluster_id == cluster_id);
        let mut bases = own.flat_map(|one| one.lineage(self.timelines())).flat_map(|one| one.catalog.bases());
        self.repositories()[0].keys.recipients.is_none() && bases.any(|base| base.is_encrypted())
    }
}
