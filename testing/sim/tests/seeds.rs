//! Fixed seeds that must pass, and runs that must repeat.

use dolmen_sim::{Mutant, Options, Stats, run, statefulset};

#[test]
fn fifty_seeds_keep_every_promise() {
    let options = Options { short: true, ..Options::default() };
    let mut total = Stats::default();
    // Further seeds run until learners have served every kind of request, members were checked while ahead of their logs,
    // every service has acted, every degree of a full disk has occurred, the slots and the store have each disproven a log,
    // and writes were refused, timed out, and committed during lasting faults.
    for seed in 0..500 {
        let report = run(seed, &options);
        assert!(report.failure.is_none(), "{}", report.text(&options));
        total += &report.stats;
        let ahead = total.power_losses_ahead.min(total.snapshots_ahead).min(total.compared_ahead);
        let services = [
            total.thinned,
            total.routine,
            total.backfills,
            total.interrupted_backfills,
            total.resumed_backfills,
            total.gaps,
            total.past_reads_in_copies,
            total.purges_in_copies,
            total.searched_stores,
            total.rescues_ahead,
            total.jumps,
            total.outvoted,
            total.superseded,
        ];
        let space = [
            total.room_low,
            total.room_needed,
            total.room_out,
            total.ballast_in_use,
            total.ballast_full,
            total.ballast_critical,
            total.ballast_exhausted,
            total.stale_rounds,
            total.stuck_stores,
            total.disk_alarms,
            total.shadows_out,
            total.small_segments,
            total.full_starts,
        ];
        if seed >= 49
            && ahead > 0
            && total.refused_writes.min(total.timeouts).min(total.lasting) > 0
            && total.swaps_against_slots.min(total.swaps_against_store).min(total.refused_swaps) > 0
            && !services.contains(&0)
            && !space.contains(&0)
            && total.learner_writes.min(total.learner_reads).min(total.learner_events) > 0
        {
            assert!(total.compressed > 0, "no run has compressed its history");
            return;
        }
    }
    panic!("a situation hardly occurs: {total}");
}

/// In this seed, a member with a full disk stands at a revision without keys, at which the others compact.
#[test]
fn a_member_that_lags_behind_a_compaction_of_an_empty_store_is_not_outvoted() {
    let options = Options::default();
    let report = run(2_083_013_835, &options);
    assert!(report.failure.is_none(), "{}", report.text(&options));
}

#[test]
fn planted_bugs_in_the_disk_service_are_found() {
    // Each search begins at a seed that is known to find the bug, and continues if the plans have changed since.
    for (mutant, first, symptom) in [
        (Mutant::VerdictKept, 1181, "asks for the alarm without evidence"),
        (Mutant::StuckStoreServes, 18, "its store is stuck"),
        (Mutant::ShadowAsMember, 16, "is a shadow"),
    ] {
        let options = Options { mutant: Some(mutant), ..Options::default() };
        let failure = (first..2000).find_map(|seed| run(seed, &options).failure).map(|failure| failure.what);
        assert!(failure.as_ref().is_some_and(|what| what.contains(symptom)), "{mutant:?}: {failure:?}");
    }
}

#[test]
fn planted_bugs_in_the_copy_of_the_history_are_found() {
    for mutant in [Mutant::BackfillForgetsPurges, Mutant::BackfillNeverBegins] {
        let options = Options { mutant: Some(mutant), ..Options::default() };
        let failure = (11..2000).find_map(|seed| run(seed, &options).failure).map(|failure| failure.what);
        let is_of_history = |what: &String| what.contains("the history of") || what.contains("lacks the");
        assert!(failure.as_ref().is_some_and(is_of_history), "{mutant:?}: {failure:?}");
    }
}

#[test]
fn a_statefulset_keeps_every_promise() {
    let options = Options::default();
    for seed in 0..50 {
        let report = statefulset::run(seed, &options);
        assert!(report.failure.is_none(), "{}", report.text(&options));
    }
}

#[test]
fn a_seed_gives_one_trace() {
    let options = Options { short: true, ..Options::default() };
    for seed in 1000..1020 {
        let (first, second) = (run(seed, &options), run(seed, &options));
        assert_eq!((first.trace, first.events), (second.trace, second.events), "seed {seed}");
        assert_eq!(first.stats, second.stats, "seed {seed}");
    }
}

#[test]
fn a_leader_whose_log_hangs_may_stay_if_the_other_voters_are_no_quorum() {
    let options = Options::default();
    let report = run(13_791, &options);
    assert!(report.failure.is_none(), "{}", report.text(&options));
}

#[test]
fn seeds_that_found_rare_faults_pass() {
    let options = Options::default();
    for seed in [
        141,
        201,
        285,
        70_000_712,
        70_024_796,
        80_029_974,
        80_051_099,
        80_056_728,
        80_067_428,
        2_081_877_666,
        2_081_886_767,
        2_090_043_960,
        2_090_045_089,
        2_091_064_436,
        2_091_090_271,
        2_200_000_206,
        2_200_003_312,
        2_200_004_955,
        2_200_005_657,
        2_200_010_358,
        2_200_011_047,
        2_200_021_285,
        2_200_023_227,
        2_200_035_914,
        2_200_039_292,
        2_300_000_655,
        2_400_001_958,
        2_410_004_882,
    ] {
        let report = run(seed, &options);
        assert!(report.failure.is_none(), "{}", report.text(&options));
    }
}

/// In this seed, damage is drawn for the last record of a log whose oldest mark has lost the entries that follow it.
#[test]
fn damage_that_looks_like_a_torn_tail_is_recognized_after_a_release_of_segments() {
    let options = Options::default();
    let report = run(4_065_295_278, &options);
    assert!(report.failure.is_none(), "{}", report.text(&options));
}
