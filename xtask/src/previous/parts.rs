//! Which of the release's tests run, in parts that can be named.

use crate::run::Result;

pub struct Part {
    pub name: &'static str,
    pub tests: Tests,
}

/// Scenarios are given by their suites, or by their own names.
pub enum Tests {
    /// The Rust tests that start servers.
    Rust,
    /// Those of these scenarios that the release runs in CI.
    OfCi(&'static [&'static str]),
    All(&'static [&'static str]),
}

pub const PARTS: &[Part] = &[
    Part { name: "outside", tests: Tests::Rust },
    Part { name: "doctor", tests: Tests::OfCi(&["doctor"]) },
    Part { name: "hostile", tests: Tests::OfCi(&["hostile"]) },
    Part { name: "settings", tests: Tests::OfCi(&["settings"]) },
    Part { name: "reach", tests: Tests::OfCi(&["reach"]) },
    Part { name: "crash-points", tests: Tests::OfCi(&["crash-points"]) },
    Part { name: "salvage", tests: Tests::OfCi(&["salvage"]) },
    Part { name: "operations", tests: Tests::OfCi(&["operations"]) },
    Part { name: "scripts", tests: Tests::All(&["scripts"]) },
    Part { name: "undo", tests: Tests::OfCi(&["undo"]) },
    Part { name: "shadow", tests: Tests::OfCi(&["shadow"]) },
    Part { name: "metrics", tests: Tests::OfCi(&["metrics"]) },
    Part { name: "tools-diff", tests: Tests::OfCi(&["tools-diff"]) },
    Part { name: "disasters", tests: Tests::All(&["recovery::disasters"]) },
    Part { name: "versions", tests: Tests::All(&["recovery::versions"]) },
    Part { name: "controllers", tests: Tests::All(&["controllers::plain"]) },
    Part { name: "uninstall", tests: Tests::All(&["controllers::uninstall"]) },
    Part { name: "every-kind", tests: Tests::All(&["every-kind"]) },
    Part { name: "runaway", tests: Tests::All(&["controllers::runaway-creations"]) },
    Part {
        name: "wiped",
        tests: Tests::All(&["controllers::wiped-stopped-before", "controllers::wiped-restarted-after"]),
    },
];

impl Tests {
    /// The names of its scenarios. Takes what the test program lists: all scenarios, and those that CI leaves out.
    pub fn select<'l>(&self, all: &'l str, ignored: &str) -> Result<Vec<&'l str>> {
        let (wanted, left_out): (&[&str], Vec<&str>) = match self {
            Self::Rust => (&[], Vec::new()),
            Self::OfCi(wanted) => (wanted, names(ignored).collect()),
            Self::All(wanted) => (wanted, Vec::new()),
        };
        let mut selected = Vec::new();
        for start in wanted {
            let is_wanted = |name: &&str| name == start || name.starts_with(&format!("{start}::"));
            let before = selected.len();
            selected.extend(names(all).filter(is_wanted).filter(|name| !left_out.contains(name)));
            if selected.len() == before {
                return Err(format!("the release has no scenario {start}"));
            }
        }
        Ok(selected)
    }
}

fn names(list: &str) -> impl Iterator<Item = &str> {
    list.lines().filter_map(|line| line.strip_suffix(": test"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_selects_a_scenario_or_its_suite_and_must_exist() {
        let (all, ignored) = ("a: test\na::long: test\nab: test\nb::a: test\n", "a::long: test\n");
        assert_eq!(Tests::All(&["a"]).select(all, ignored), Ok(vec!["a", "a::long"]));
        assert_eq!(Tests::OfCi(&["a", "b"]).select(all, ignored), Ok(vec!["a", "b::a"]));
        assert!(Tests::All(&["a", "c"]).select(all, ignored).is_err());
    }
}
