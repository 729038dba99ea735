//! Opens the sample with compressed and thinned history. `make-history-sample.sh` shows how it was made.

use super::sample::{Sample, said};

fn member() -> Sample {
    let mut sample = Sample::from_archive("history.tar.gz");
    for (file, version) in [("MANIFEST", 4_u32), ("0000000000000004.seg", 3)] {
        let bytes = std::fs::read(sample.path(&format!("data/member/store/{file}"))).expect("a file of the sample");
        assert_eq!(bytes[8..12], version.to_le_bytes(), "the format of {file}");
    }
    sample.start("--data-dir=data");
    sample
}

#[test]
fn compressed_values_are_read_and_thinned_ones_are_refused() {
    let sample = member();
    let found = &sample.json("ctl endpoint hashkv")[0][0]["HashKV"];
    assert_eq!((&found["header"]["revision"], &found["hash"]), (&308.into(), &2_183_022_215_u64.into()));
    assert_eq!(sample.text("ctl get /deleted --at=rev:2 --print-value-only"), ["precious"; 100].join(" "));
    for revision in [4, 300] {
        let value = sample.text(&format!("ctl get /busy/0 --at=rev:{revision} --print-value-only"));
        assert_eq!(value, format!("{revision}{}", " padding".repeat(40)));
    }
    let thinned = sample.run_as("", "ctl get /busy/0 --at=rev:100");
    assert!(!thinned.status.success() && said(&thinned).contains("thinned"), "{}", said(&thinned));
}

#[test]
fn an_undo_run_of_version_3_reverts() {
    let sample = member();
    assert!(sample.text("ctl get dolmen/undo/305").contains(r#""version":3"#));
    assert_eq!(sample.text("ctl get /other/ --prefix --print-value-only"), "restored");
    sample.undo("--revert=305");
    assert_eq!(sample.text("ctl get /other/ --prefix"), "");
}

/// `make-times-sample.sh` shows how this sample was made.
#[test]
fn remaining_times_are_exact_and_thinned_ones_are_refused() {
    let mut sample = Sample::from_archive("times.tar.gz");
    sample.start("--data-dir=data");
    let found = &sample.json("ctl endpoint hashkv")[0][0]["HashKV"];
    assert_eq!((&found["header"]["revision"], &found["hash"]), (&210_000.into(), &786_888_714.into()));
    for (time, value) in [("2026-01-01T00:00:02Z", "2"), ("2026-01-03T10:19:00Z", "209940")] {
        assert_eq!(sample.text(&format!("ctl get /key --at={time} --print-value-only")), value);
    }
    let refused = sample.run_as("", "ctl get /key --at=2026-01-01T01:00:00Z");
    assert!(!refused.status.success(), "{refused:?}");
    assert!(["thinned", "rev:3224", "rev:4816"].iter().all(|word| said(&refused).contains(word)), "{refused:?}");
}
