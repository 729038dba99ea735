//! The results that the page already has. They are committed, so they outlive the records under `target`.

use std::collections::BTreeMap;

use super::page::{Build, CANDIDATE, DID_NOT_RUN, HEADING};
use super::promises::Promise;

/// The results by the text of their promise.
#[derive(Default)]
pub struct Kept(BTreeMap<String, String>);

impl Kept {
    /// The results of `page` that count for `build`: those of this binary, and of earlier ones of its version, which are
    /// marked as release candidates. `is_ancestor` says whether its second commit is the first, or descends from it.
    pub fn read(page: &str, build: &Build<'_>, is_ancestor: impl Fn(&str, &str) -> bool) -> Self {
        let section = page.split_once(HEADING).and_then(|(_, rest)| rest.split("\n## ").next()).unwrap_or_default();
        let is_related =
            |tested: &Build<'_>| tested.version == build.version && is_ancestor(tested.commit, build.commit);
        let Some(tested) = build_in(section).filter(is_related) else {
            return Self::default();
        };
        let marked = |result: &str| {
            if tested.hash == build.hash || result.contains(CANDIDATE) {
                result.to_owned()
            } else {
                format!("{result} {CANDIDATE}{}.", tested.commit)
            }
        };
        let rows =
            section.lines().filter_map(promise_and_result).filter(|(_, result)| !result.starts_with(DID_NOT_RUN));
        Self(rows.map(|(promise, result)| (promise.to_owned(), marked(result))).collect())
    }

    pub fn result_of(&self, promise: &Promise) -> Option<&str> {
        self.0.get(promise.text).map(String::as_str)
    }
}

/// The binary that the section is about.
fn build_in(section: &str) -> Option<Build<'_>> {
    let between = |start: &str, end: &str| Some(section.split_once(start)?.1.split_once(end)?.0);
    Some(Build {
        version: between("the results of Dolmen ", ". ")?,
        commit: between("built from commit ", ",")?,
        hash: between("SHA-256\n`", "`")?,
    })
}

fn promise_and_result(line: &str) -> Option<(&str, &str)> {
    let mut cells = line.strip_prefix("| ")?.strip_suffix(" |")?.splitn(3, " | ");
    Some((cells.next()?, cells.nth(1)?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::evidence::page::{self, Row};
    use crate::evidence::promises::AGREEMENT;

    const FIRST: Build<'_> = Build { version: "0.9.0", commit: "1", hash: "a" };
    const SECOND: Build<'_> = Build { commit: "2", hash: "b", ..FIRST };
    const THIRD: Build<'_> = Build { commit: "3", hash: "c", ..FIRST };

    /// What is kept for `later`, if the page has `result` for `tested`.
    fn kept(result: &str, tested: &Build<'_>, later: &Build<'_>) -> Option<String> {
        let page = page::update(HEADING, tested, &[Row { promise: &AGREEMENT, result: result.to_owned() }]).unwrap();
        Kept::read(&page, later, |earlier, later| earlier <= later).result_of(&AGREEMENT).map(str::to_owned)
    }

    #[test]
    fn a_result_names_the_build_on_which_its_check_ran() {
        for result in ["Passed. 4 tests passed.", "**Failed:** a \\| b.", "**Did not finish.**"] {
            assert_eq!(kept(result, &FIRST, &FIRST).as_deref(), Some(result));
            let marked = format!("{result} The build was a release candidate, 1.");
            assert_eq!(kept(result, &FIRST, &SECOND).as_ref(), Some(&marked));
            assert_eq!(kept(&marked, &SECOND, &THIRD), Some(marked));
        }
    }

    #[test]
    fn nothing_is_kept_of_another_version_a_later_commit_or_a_check_that_did_not_run() {
        assert_eq!(kept("Passed.", &FIRST, &Build { version: "0.10.0", ..SECOND }), None);
        assert_eq!(kept("Passed.", &SECOND, &FIRST), None);
        assert_eq!(kept("**Did not run:** no qemu.", &FIRST, &SECOND), None);
    }
}
