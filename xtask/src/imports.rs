//! Checks of `cargo xtask tidy` on the sources of one crate: imports run one way, and flags are spelt as declared.

use std::collections::{BTreeMap, BTreeSet};

/// Source files without their tests, by path from the repository's root.
pub type Sources = [(String, String)];

/// The crates whose top-level modules must not import each other in a cycle.
const LAYERED: &[&str] =
    &["crates/api/src/", "crates/backup/src/", "crates/member/src/", "crates/server/src/", "crates/undo/src/"];

/// The sources that read the server's flags.
const READ_FLAGS: &[&str] = &["crates/flags/src/", "crates/member/src/", "crates/server/src/commands/serve.rs"];

/// The methods of the server's `Values` that take the name of a flag.
const FLAG_READERS: &[&str] =
    &["text", "boolean", "unsigned", "signed", "bytes", "duration", "list", "common_names", "is_given"];

/// One fault for each top-level module that is part of an import cycle.
pub fn cycles(sources: &Sources) -> Vec<String> {
    let mut faults = Vec::new();
    for root in LAYERED {
        let arrows = arrows(root, sources);
        for (module, imported) in &arrows {
            if let Some(other) = imported.iter().find(|other| reaches(&arrows, other, module)) {
                faults.push(format!("{root}{module}: imports {other}, which imports it in turn"));
            }
        }
    }
    faults
}

/// The top-level modules that each one names. An item of the crate's root counts as a module that imports all others.
fn arrows(root: &str, sources: &Sources) -> BTreeMap<String, BTreeSet<String>> {
    let mut arrows: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    let prefix = "crate::";
    for (path, text) in sources {
        let Some(path) = path.strip_prefix(root).filter(|path| !matches!(*path, "lib.rs" | "main.rs")) else {
            continue;
        };
        let module = path.split(['/', '.']).next().unwrap_or_default();
        let depth = path.trim_end_matches("/mod.rs").split('/').count();
        let code: Vec<&str> = text.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
        let code = code.join("\n").replace(&"super::".repeat(depth), prefix);
        let named = code.split(prefix).skip(1).flat_map(first_segments);
        arrows.entry(module.to_owned()).or_default().extend(named.filter(|other| other != module));
    }
    let modules: BTreeSet<String> = arrows.keys().cloned().collect();
    let of_root: Vec<String> = arrows.values().flatten().filter(|name| !modules.contains(*name)).cloned().collect();
    arrows.extend(of_root.into_iter().map(|item| (item, modules.clone())));
    arrows
}

/// The first segment of a path, or those of all paths in a leading `{...}`.
fn first_segments(path: &str) -> Vec<String> {
    let name =
        |text: &str| text.trim_start().chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect::<String>();
    let mut names = vec![name(path)];
    let mut depth = 0;
    for (at, c) in path.char_indices() {
        depth += i32::from(c == '{') - i32::from(c == '}');
        match (depth, c) {
            (0, _) => break,
            (1, '{' | ',') => names.push(name(&path[at + 1..])),
            _ => {}
        }
    }
    names.retain(|name| !name.is_empty());
    names
}

fn reaches(arrows: &BTreeMap<String, BTreeSet<String>>, from: &str, to: &str) -> bool {
    let (mut seen, mut open) = (BTreeSet::new(), vec![from]);
    while let Some(module) = open.pop() {
        if seen.insert(module) {
            open.extend(arrows.get(module).into_iter().flatten().map(String::as_str));
        }
    }
    seen.contains(to)
}

/// Whether the source file at `path` may read the server's flags.
pub fn reads_flags(path: &str) -> bool {
    READ_FLAGS.iter().any(|start| path.starts_with(start))
}

/// One fault for each flag that the server reads by a name that is not `declared`.
pub fn misspelt_flags(sources: &Sources, declared: impl Fn(&str) -> bool) -> Vec<String> {
    let mut faults = Vec::new();
    for (path, text) in sources.iter().filter(|(path, _)| reads_flags(path)) {
        let calls = FLAG_READERS.iter().map(|reader| format!("values.{reader}(\"")).chain(["(values, \"".to_owned()]);
        for call in calls {
            let names = text.split(&call).skip(1).filter_map(|rest| rest.split('"').next());
            faults
                .extend(names.filter(|name| !declared(name)).map(|name| format!("{path}: there is no flag --{name}")));
        }
    }
    faults
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server(files: &[(&str, &str)]) -> Vec<(String, String)> {
        files.iter().map(|(path, text)| (format!("crates/member/src/{path}"), (*text).to_owned())).collect()
    }

    #[test]
    fn cycles_are_found_through_every_form_of_path() {
        let upper = ("a/mod.rs", "use crate::{c::{x, a}, b};");
        let count = |lower: (&str, &str)| cycles(&server(&[upper, ("c.rs", ""), lower])).len();
        assert_eq!(count(("b/x.rs", "use super::a;\n// crate::a\nuse crate::c;")), 0);
        for lower in [("b/x.rs", "use super::super::a;"), ("b.rs", "super::a::f()"), ("b/mod.rs", "use crate::a::X;")] {
            assert_eq!(count(lower), 2, "{lower:?}");
        }
        assert_ne!(count(("b.rs", "use crate::Exported;")), 0);
    }

    #[test]
    fn a_misspelt_flag_is_found() {
        let sources = server(&[("a.rs", r#"values.text("name"); values.boolean("nmae"); urls(values, "ulrs")"#)]);
        assert_eq!(misspelt_flags(&sources, |name| name == "name").len(), 2);
    }
}
