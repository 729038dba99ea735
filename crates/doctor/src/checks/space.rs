//! The quota, and what fills it.

use dolmen_admin::metrics::Series;
use dolmen_cli::escape;
use dolmen_types::conditions::{Kind, Reason};

use super::{DAY, age, check_cluster, check_members, count, duration, member_passes, percent, quote, size};
use crate::observations::{Cluster, Member, Missing, Observed};
use crate::report::{Status, Verdict};

const RESERVE_AVAILABLE: &str = "dolmen_quota_reserve_available";
const HIGH_FILL: f64 = 0.8;
const HIGH_PREFIX_FILL: f64 = 0.9;
const FULL_SOON: f64 = 7.0 * DAY;
/// A member estimates its growth after this many seconds.
const GROWTH_KNOWN_AFTER: f64 = 3600.0;
const MANY_REVISIONS: i64 = 10_000;
/// A suggested compaction keeps this many revisions, for watches that lag.
const KEPT_REVISIONS: i64 = 1000;
const MUCH_UNUSED_BYTES: i64 = 100_000_000;
const DEFAULT_MAX_REQUEST_BYTES: f64 = 1.5 * 1024.0 * 1024.0;
const NEAR_REQUEST_LIMIT: f64 = 0.8;
const HOT_MIN_CHANGES: usize = 500;
const HOT_PER_SECOND: f64 = 10.0;

/// The share of its quota that a member uses; 0 without a quota.
pub fn fill(member: &Member) -> Observed<f64> {
    let quota = member.quota()?;
    Ok(if quota > 0 { member.counted_bytes()? as f64 / quota as f64 } else { 0.0 })
}

/// How serious a member's use of its quota is. Checks that find why the quota is filling up report the same status.
pub fn pressure(member: &Member) -> Observed<Status> {
    let is_alarmed = member.alarms().is_ok_and(|alarms| alarms.iter().any(|(_, kind)| *kind == "NOSPACE"));
    Ok(match fill(member)? {
        fill if fill >= 1.0 || is_alarmed && fill >= HIGH_FILL => Status::Fail,
        fill if fill >= HIGH_FILL => Status::Warn,
        _ => Status::Pass,
    })
}

/// The revision to compact at; `None` if only the safety margin of recent revisions is left. In a store with few
/// revisions, the margin is a tenth of them.
fn compaction_target(member: &Member) -> Observed<Option<i64>> {
    let (revision, compacted) = (member.revision()?, member.metric("etcd_debugging_mvcc_compact_revision")? as i64);
    Ok(Some(revision - KEPT_REVISIONS.min(revision / 10)).filter(|target| *target > compacted))
}

pub fn quota(cluster: &Cluster) -> Option<Verdict> {
    check_members(&cluster.members, "how full the quota is", "The members are below 80 % of their quota.", |member| {
        let (quota, used, name) = (member.quota()?, size(member.counted_bytes()?), &member.name);
        if quota <= 0 {
            return member_passes(member, format_args!("{used}, no quota"));
        }
        let shown = format!("{used} of {}", size(quota));
        let verdict = match pressure(member)? {
            Status::Fail
                if member.metric(RESERVE_AVAILABLE) == Ok(1.0) && member.metric("dolmen_no_space") == Ok(0.0) =>
            {
                Verdict::fail(format!("{name} has reached its quota, and uses the extra space allowed above it."))
            }
            Status::Fail => Verdict::fail(format!("{name} has reached its quota, so writes are refused.")),
            Status::Warn => Verdict::warn(format!("{name} uses {} of its quota.", percent(fill(member)?))),
            _ => return member_passes(member, shown),
        };
        let verdict = verdict.evidence([format!("{name}: {shown}")]);
        // etcd reports the space freed by a compaction only after the next write, and a member at its quota accepts no
        // writes.
        let is_just_compacted = compaction_target(member) == Ok(None);
        let (machine, defrag) = (cluster.machine_for(member), cluster.ctl_on(member, "defrag"));
        Ok(if member.is_etcd() && is_just_compacted {
            verdict
                .fix(
                    "Defragment; if the quota stays full, save a snapshot, delete keys and compact, or \
                     raise --quota-backend-bytes.",
                )
                .command_on(machine, defrag)
        } else if member.is_etcd() && compaction(cluster).is_some_and(|other| !other.command.is_empty()) {
            // A second compaction at the same revision would fail.
            verdict
                .fix("Compact as space.compaction shows, and then defragment, or raise --quota-backend-bytes.")
                .command_on(machine, defrag)
        } else if member.is_etcd() {
            let verdict = verdict
                .fix("Save a snapshot, then delete keys, compact and defragment, or raise --quota-backend-bytes.");
            let Ok(Some(target)) = compaction_target(member) else { return Ok(verdict) };
            let compact = cluster.ctl_on(member, &format!("compaction {target}")).switch("physical");
            // The compaction is for the whole cluster, so only one member's command has it.
            let first = cluster.members.iter().find(|other| other.is_etcd() && pressure(other) == pressure(member));
            if first.is_some_and(|first| first.id == member.id) {
                verdict.command_on(machine, format!("{compact} && {defrag}"))
            } else {
                verdict.command_on(machine, defrag)
            }
        } else {
            verdict
                .fix("Save a snapshot, then delete keys and compact, or raise --quota-backend-bytes.")
                .command(cluster.ctl_at(member, "top").top_level())
        })
    })
}

/// The members on which `--quota-protection` is in effect.
fn protected(cluster: &Cluster) -> impl Iterator<Item = &Member> {
    cluster.members.iter().filter(|member| member.metric("dolmen_quota_protection") == Ok(1.0))
}

pub fn restricted(cluster: &Cluster) -> Option<Verdict> {
    check_members(
        protected(cluster),
        "whether writes are restricted",
        "No keys are restricted by the quota.",
        |member| {
            let restricted = member.metrics.as_ref()?.restricted_prefixes();
            let Some((first, _)) = restricted.first() else { return member_passes(member, "none") };
            let evidence = restricted.iter().map(|(prefix, bytes)| {
                format!("{}: {} has {} of the newest data", member.name, escape::name(prefix), size(*bytes))
            });
            // With authentication enabled, metrics hide the prefix, and only these conditions show it.
            let refusals = member.reported(Kind::LimitReached).filter(|refusal| refusal.reason == Reason::Space);
            let evidence = evidence.chain(refusals.map(|refusal| quote(cluster, member, refusal)));
            Ok(Verdict::fail(format!(
                "Writes to {} are refused, because it grew above the quota.",
                escape::name(first)
            ))
            .evidence(evidence)
            .fix(
                "Stop the client that writes these keys and delete what is not needed, or raise \
                 --quota-backend-bytes. Writes then resume.",
            ))
        },
    )
}

pub fn reserve(cluster: &Cluster) -> Option<Verdict> {
    let pass_summary = "If the quota fills, only writes to the key prefixes that keep growing are refused.";
    check_members(protected(cluster), "whether the quota has a reserve", pass_summary, |member| {
        if member.metric(RESERVE_AVAILABLE)? == 1.0 {
            return member_passes(member, "has a reserve");
        }
        let lacking = cluster.members.iter().filter(|other| protected(cluster).all(|it| it.id != other.id));
        Ok(Verdict::warn("A full quota would stop all writes, because not every member supports the reserve above it.")
            .evidence(lacking.map(|other| format!("{} reports no quota protection", other.name)))
            .fix("Run this version of Dolmen on all members, without --quota-protection=never."))
    })
}

/// The limits of a member's prefix quotas.
fn prefix_limits(member: &Member) -> Observed<Vec<&Series>> {
    Ok(member.metrics.as_ref()?.series("dolmen_prefix_quota_limit").collect())
}

/// The prefix of a row of [`prefix_limits`]. With authentication, metrics hide it.
fn limited_prefix(cluster: &Cluster, row: usize) -> Option<&[u8]> {
    let quotas = &cluster.members.iter().find(|member| !member.quotas.is_empty())?.quotas;
    let rows = quotas.iter().flat_map(|quota| [(quota, quota.max_bytes), (quota, quota.max_keys)]);
    rows.filter(|(_, limit)| *limit > 0).nth(row).map(|(quota, _)| &quota.prefix[..])
}

pub fn prefixes(cluster: &Cluster) -> Option<Verdict> {
    let with_limits = |member| Some((member, prefix_limits(member).ok().filter(|limits| !limits.is_empty())?));
    let (first, limits): (&Member, _) = cluster.members.iter().find_map(with_limits)?;
    check_members(
        &cluster.members,
        "whether prefixes are within their quotas",
        "All prefixes are below 90 % of their quotas.",
        |member| {
            if prefix_limits(member)? != limits {
                return Ok(Verdict::warn(format!(
                    "{} does not enforce the same prefix quotas as {}.",
                    member.name, first.name
                ))
                .fix(
                    "Run this version of Dolmen on all members, then repeat `quota set` with both limits, \
                     or `quota remove`.",
                )
                .command(cluster.ctl_at(first, "quota list").top_level()));
            }
            let used = member.metrics.as_ref()?.series("dolmen_prefix_quota_used");
            let fills = used.zip(&limits).enumerate().map(|(row, (used, limit))| (used, used.value / limit.value, row));
            match fills.max_by(|one, other| one.1.total_cmp(&other.1)) {
                Some((used, fill, row)) if fill >= HIGH_PREFIX_FILL => {
                    let prefix = limited_prefix(cluster, row).unwrap_or(used.label("prefix").as_bytes());
                    let (prefix, unit) = (escape::name(prefix), escape::name(used.label("unit")));
                    Ok(Verdict::warn(format!("The prefix {prefix} uses {} of its quota of {unit}.", percent(fill)))
                        .fix("Delete keys under it that their owner no longer needs, or raise the limit with `quota set`.")
                        .command(cluster.ctl_at(member, "quota list").top_level()))
                }
                _ => member_passes(member, "below 90 %"),
            }
        },
    )
}

pub fn growth(cluster: &Cluster) -> Option<Verdict> {
    let (store, main) = (cluster.store.as_ref()?, cluster.main()?);
    check_cluster("when the quota will be full", || {
        let seconds = store.usage.as_ref()?.full_in as f64;
        if seconds <= 0.0 && main.uptime(cluster.now)? < GROWTH_KNOWN_AFTER {
            return Err(Missing::Failed("a member estimates this an hour after its start".to_owned()));
        }
        let summary = format!("At this rate the quota is full in {}.", duration(seconds));
        Ok(Some(match seconds {
            ..=0.0 => Verdict::pass("The data does not grow towards the quota."),
            ..FULL_SOON => Verdict::warn(summary)
                .fix("Find out which keys grow, or raise --quota-backend-bytes.")
                .command(cluster.ctl_at(main, "top").top_level()),
            _ => Verdict::pass(summary),
        }))
    })
}

pub fn compaction(cluster: &Cluster) -> Option<Verdict> {
    let main = cluster.main()?;
    check_cluster("whether old revisions pile up", || {
        let (revision, compacted) = (main.revision()?, main.metric("etcd_debugging_mvcc_compact_revision")? as i64);
        let keys = main.metric("etcd_debugging_mvcc_keys_total")?;
        let kept = revision.saturating_sub(compacted.max(0));
        let usage = cluster.store.as_ref().and_then(|store| store.usage.as_ref().ok());
        let superseded = match usage {
            Some(usage) => usage.superseded_bytes as f64 / usage.live_bytes.max(1) as f64,
            // Each revision changes a key, and only one change of each key is current.
            None => 1.0 - keys / kept.max(1) as f64,
        };
        let target = compaction_target(main)?;
        let last = if compacted > 0 { format!("compacted at {compacted}") } else { "never compacted".to_owned() };
        let evidence = [format!("revision {revision}, {last}, {}", count(keys as usize, "key"))];
        let is_automatic =
            main.setting("auto-compaction-retention").is_ok_and(|keep| !keep.trim_matches(['0', 's']).is_empty());
        // etcd's file stays large after a compaction, and then another one does not help.
        let fills_quota = main.live_bytes()? as f64 >= 0.5 * main.counted_bytes()? as f64
            && (target.is_some() || usage.is_some() && kept > 1);
        let status = match pressure(main)? {
            _ if superseded < 0.5 => Status::Pass,
            status @ (Status::Fail | Status::Warn) if fills_quota => status,
            _ if compacted <= 0 && revision >= MANY_REVISIONS && !is_automatic => Status::Warn,
            _ => Status::Pass,
        };
        if status == Status::Pass {
            return Ok(Some(Verdict::pass("Old revisions do not pile up.").evidence(evidence)));
        }
        let then = if main.is_etcd() { ", defragment," } else { "," };
        let fix = format!(
            "Compact{then} and set --auto-compaction-retention, for example to 1h. Save a snapshot first \
             if you need old revisions."
        );
        let share = percent(superseded);
        let verdict = if usage.is_some() {
            Verdict::new(status, format!("About {share} of the data is old revisions.")).fix(fix)
        } else {
            Verdict::new(status, format!("By count, at least {share} of the stored changes are old revisions."))
                .fix(format!("{fix} Their size is not known, so this may free little."))
        };
        let verdict = verdict.evidence(evidence);
        Ok(Some(match target {
            Some(target) => verdict
                .evidence([format!("the command cancels watches over {} revisions behind", revision - target)])
                .command(cluster.ctl(&format!("compaction {target}"))),
            None => verdict.fix(
                "Raise --quota-backend-bytes, or save a snapshot and compact further, which \
                     cancels every watch that lags.",
            ),
        }))
    })
}

pub fn fragmentation(cluster: &Cluster) -> Option<Verdict> {
    let etcd_members = cluster.members.iter().filter(|member| member.is_etcd());
    check_members(
        etcd_members,
        "whether the database is fragmented",
        "The database files are not fragmented.",
        |member| {
            let (file, live) = (member.file_bytes()?, member.live_bytes()?);
            let shown = format!("{} of {} in use", size(live), size(file));
            let status = match pressure(member)? {
                _ if live > file / 2 => Status::Pass,
                Status::Pass if file.saturating_sub(live) >= MUCH_UNUSED_BYTES => Status::Warn,
                status => status,
            };
            if status == Status::Pass {
                return member_passes(member, shown);
            }
            Ok(Verdict::new(status, format!("The database of {} is fragmented: {shown}.", member.name))
                .fix("Defragment one member at a time; a member pauses while it is defragmented.")
                .command_on(cluster.machine_for(member), cluster.ctl_on(member, "defrag")))
        },
    )
}

pub fn large_values(cluster: &Cluster) -> Option<Verdict> {
    let (store, main) = (cluster.store.as_ref()?, cluster.main()?);
    check_cluster("whether values are near the request limit", || {
        let limit = main.number_setting("max-request-bytes").unwrap_or(DEFAULT_MAX_REQUEST_BYTES);
        let changed = store.changes.as_ref()?.iter().map(|(key, changes)| (changes.largest_value, key));
        let mut large: Vec<_> = changed.filter(|(bytes, _)| *bytes as f64 >= NEAR_REQUEST_LIMIT * limit).collect();
        large.sort_by(|one, other| other.cmp(one));
        if large.is_empty() {
            return Ok(Some(Verdict::pass("No value written recently is near the request limit.")));
        }
        let verdict = Verdict::warn(format!("Values are near the request limit of {}.", size(limit as i64)))
            .evidence(large.iter().map(|(bytes, key)| format!("{}: {}", escape::name(key), size(*bytes))));
        Ok(Some(
            verdict.fix("Split or shrink the values before writes fail, or raise --max-request-bytes on all members."),
        ))
    })
}

pub fn hot_keys(cluster: &Cluster) -> Option<Verdict> {
    let (store, main) = (cluster.store.as_ref()?, cluster.main()?);
    check_cluster("which keys are written most", || {
        let mut keys: Vec<_> = store.changes.as_ref()?.iter().collect();
        keys.sort_by_key(|(_, changes)| std::cmp::Reverse(changes.count));
        let all: usize = keys.iter().map(|(_, changes)| changes.count).sum();
        let evidence = keys
            .iter()
            .take(3)
            .map(|(key, one)| format!("{}: {} of the last {all} changes", escape::name(key), one.count));
        let hot = keys.first().and_then(|(key, hottest)| {
            let rate = hottest.count as f64 / age(main.time(cluster.now), hottest.since).max(1.0);
            (hottest.count >= HOT_MIN_CHANGES.max(all / 2) && rate >= HOT_PER_SECOND).then_some((key, rate))
        });
        let verdict = match hot {
            None => Verdict::pass("No key takes most of the writes at a high rate."),
            Some((key, rate)) => {
                Verdict::warn(format!("The key {} is written {rate:.0} times a second.", escape::name(key))).fix(
                    "Check whether the client that writes this key is in a loop: every write is kept until \
                         the next compaction.",
                )
            }
        };
        Ok(Some(verdict.evidence(evidence)))
    })
}
