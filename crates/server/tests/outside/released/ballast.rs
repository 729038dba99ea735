//! Opens what a member left on a full disk. `make-ballast-sample.sh` shows how the sample was made.

use super::sample::Sample;

const DIRECTORIES: &str = "--data-dir=data --wal-dir=log";

fn check_contents(sample: &Sample) {
    assert_eq!(sample.text("ctl get /before --print-value-only"), "value");
    let values = sample.text("ctl get /full/ --prefix --print-value-only");
    assert!(values == vec!["v".repeat(100_000); 20].join("\n"), "the values differ");
}

#[test]
fn a_member_with_a_spent_ballast_and_a_small_log_segment_opens_and_takes_writes() {
    let mut sample = Sample::from_archive("ballast.tar.gz");
    let length = |file| std::fs::metadata(sample.path(file)).expect("a file of the sample").len();
    assert!(length("log/spare.tmp") < length("data/member/store/spare"), "the sample's ballast is not spent");

    sample.start(DIRECTORIES);
    let found = &sample.json("ctl endpoint hashkv")[0][0]["HashKV"];
    assert_eq!(found["header"]["revision"], 22);
    assert_eq!(found["hash"], 637_088_724);
    check_contents(&sample);
    sample.text("ctl put /new value");
    sample.kill();

    sample.start(DIRECTORIES);
    assert_eq!(sample.text("ctl get /new --print-value-only"), "value");
    check_contents(&sample);
}
