//! Waits for the names in the peer URLs of a first start to resolve.

use std::cell::Cell;
use std::time::Instant;

use dolmen_dial::urls::{self, Mismatch, RESOLVE_TIMEOUT, Resolver};
use dolmen_node::first_start::{self, Answer, Configured, Joining, Refusal, Verdict};

use crate::config::{self, Config};

/// Runs [`config::check_own_urls`] on a thread that neither a probe nor the exit of the process waits for.
pub async fn check_own_urls(config: &Config) -> Result<(), String> {
    let (config, (sender, checked)) = (config.clone(), tokio::sync::oneshot::channel());
    let thread = std::thread::Builder::new().name("resolve".into());
    let failed = |error: &dyn std::error::Error| format!("cannot check --initial-cluster: {error}");
    thread.spawn(move || sender.send(config::check_own_urls(&config))).map_err(|error| failed(&error))?;
    checked.await.map_err(|error| failed(&error))?
}

/// Compares the flags of a joining member with the running cluster.
#[derive(Default)]
pub struct JoinCheck {
    /// When the first refusal was postponed.
    waiting_since: Cell<Option<Instant>>,
}

impl JoinCheck {
    /// As [`first_start::may_join`], but postpones a refusal that a name may cause by not resolving yet.
    pub fn decide(
        &self,
        own: &[String],
        all: &[Vec<String>],
        answers: &[Answer],
        resolver: Resolver<'_>,
    ) -> Verdict<Joining> {
        let unresolved = Cell::new(None);
        let same = |left: &[String], right: &[String]| match urls::compare(left, right, resolver) {
            Err(Mismatch::Unresolved { url, .. }) => {
                unresolved.set(Some(url));
                false
            }
            result => result.is_ok(),
        };
        let verdict = first_start::may_join(&Configured { own, all, same: &same }, answers);
        let (Verdict::Refuse(Refusal::NoMatch { .. }), Some(url)) = (&verdict, unresolved.take()) else {
            return verdict;
        };
        match self.waiting_since.get() {
            Some(since) if since.elapsed() >= RESOLVE_TIMEOUT => return verdict,
            Some(_) => {}
            None => {
                tracing::warn!(url, timeout = ?RESOLVE_TIMEOUT, "failed to resolve URL Host");
                self.waiting_since.set(Some(Instant::now()));
            }
        }
        Verdict::Wait
    }
}

#[cfg(test)]
mod tests {
    use dolmen_machine::Member;
    use dolmen_node::first_start::Roster;
    use dolmen_types::MemberId;

    use super::*;

    #[test]
    fn a_joining_member_waits_for_its_name_for_a_limited_time() {
        let id = |id| MemberId::new(id).unwrap();
        let [other, added, own] = ["127.0.0.1", "127.0.0.2", "late"].map(|host| vec![format!("http://{host}:1")]);
        let members = vec![Member::new(id(1), other.clone()), Member::new(id(2), added)];
        let answers = [Answer::Running(Roster { from: Some(id(1)), cluster_id: 1, members, confirmed: true })];
        let (check, all) = (JoinCheck::default(), [other, own]);
        let decide = |late: &str| {
            let unknown = |_| dolmen_dial::Error::Lookup { host: "late".into(), source: None };
            let resolver = |address: &str| Ok(vec![address.replace("late", late).parse().map_err(unknown)?]);
            check.decide(&all[1], &all, &answers, &resolver)
        };
        assert!(matches!(decide("unknown"), Verdict::Wait));
        assert!(matches!(decide("127.0.0.2"), Verdict::Start(joining) if joining.id == id(2)));
        assert!(matches!(decide("127.0.0.3"), Verdict::Refuse(_)));
        check.waiting_since.set(Some(Instant::now() - RESOLVE_TIMEOUT));
        assert!(matches!(decide("unknown"), Verdict::Refuse(_)));
    }
}
