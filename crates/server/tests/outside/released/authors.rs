//! Opens the samples with authors. `make-authors-sample.sh` shows how they were made.

use serde_json::json;

use super::sample::Sample;

#[test]
fn compressed_and_appended_authors_are_read() {
    for archive in [
        "authors.tar.gz",
        "authors-0.2.0.tar.gz",
        "authors-0.3.0.tar.gz",
        "authors-0.4.0.tar.gz",
        "authors-0.5.0.tar.gz",
        "authors-0.6.0.tar.gz",
    ] {
        let mut sample = Sample::from_archive(archive);
        sample.start("--data-dir=data");
        let authors: Vec<_> = sample.json("ctl history /key").iter().map(|change| change["author"].clone()).collect();
        let user = |name| json!({"user": name, "address": "unix"});
        let expiry = json!({"cause": "lease expiry"});
        assert_eq!(authors, [json!({"address": "unix"}), user("ada"), user("root"), expiry, user("root")]);
    }
}
