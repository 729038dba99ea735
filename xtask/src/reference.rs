//! `cargo xtask reference`: writes the reference pages of flags, commands and metrics from what a built binary prints,
//! and the files of [`monitoring`]. With `--check`, it fails if a page differs instead.

use std::collections::{BTreeMap, BTreeSet};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::builds;
use crate::member::{self, Cluster};
use crate::run::{self, Arguments, Result, Scratch};
use crate::{monitoring, tidy, wait};

const GENERATED: &str =
    "<!-- Written by `cargo xtask reference` from the binary's own texts. Edit those, not this page. -->";

const SPELLINGS: &str = "crates/server/src/spellings.rs";

/// Runs `cargo xtask reference` with the given arguments.
pub fn run(arguments: &[String]) -> Result {
    let (mut check, mut server) = (false, None);
    let mut arguments = Arguments::new(arguments);
    while let Some(name) = arguments.next_name() {
        match name {
            "--check" => check = true,
            "--server" => server = Some(PathBuf::from(arguments.value(name)?)),
            other => return Err(format!("unknown argument {other}")),
        }
    }
    let server = server.map_or_else(|| builds::program("dolmen"), Ok)?;
    if check {
        return self::check(&server);
    }
    pages(&server)?.iter().try_for_each(|(path, text)| run::write(&run::root().join(path), text))
}

/// Fails if a page is not what `server` would give.
pub fn check(server: &Path) -> Result {
    let mut stale = Vec::new();
    for (path, text) in pages(server)? {
        if run::read(&run::root().join(path))? != text {
            stale.push(path);
        }
    }
    if stale.is_empty() {
        return Ok(());
    }
    Err(format!("out of date: {}; run `cargo xtask reference --server {}`", stale.join(", "), server.display()))
}

/// The path and text of each page.
fn pages(server: &Path) -> Result<[(&'static str, String); 7]> {
    // The binary's file name selects what it does.
    let scratch = Scratch::new("reference")?;
    let (dolmen, etcd) = (scratch.dir.join("dolmen"), scratch.dir.join("etcd"));
    run::place(server, &dolmen)?;
    run::place(server, &etcd)?;
    let [rule, dashboard, rules_of_chart, dashboard_of_chart] = monitoring::files()?;
    Ok([
        rule,
        dashboard,
        rules_of_chart,
        dashboard_of_chart,
        ("docs/reference/flags.md", flags_page(&output(&dolmen, &["serve", "--help"])?)),
        ("docs/reference/commands.md", commands_page(&dolmen)?),
        ("docs/reference/metrics.md", metrics_page(&scrape(&etcd, &scratch.dir)?)),
    ])
}

fn output(dolmen: &Path, arguments: &[&str]) -> Result<String> {
    run::text(Command::new(dolmen).args(arguments).env_clear())
}

/// Makes a line of help safe as Markdown, also in a table.
fn escape(text: &str) -> String {
    let mut in_code = false;
    let mut escaped = String::new();
    for c in text.trim().chars() {
        in_code ^= c == '`';
        if c == '|' || !in_code && matches!(c, '<' | '*') {
            escaped.push('\\');
        }
        escaped.push(c);
    }
    escaped
}

fn code(text: &str) -> String {
    if text.is_empty() { String::new() } else { escape(&format!("`{text}`")) }
}

// ---- flags ----

fn flags_page(help: &str) -> String {
    let mut page = format!(
        "# Server flags\n\n{GENERATED}\n\n\
         The flags of `dolmen serve`, also called `etcd`. Each has an environment variable (`ETCD_DATA_DIR` for `--data-dir`).\n\
         [Configuration](configuration.md) describes the file, and [Compatibility](compatibility.md#flags) the differences from etcd.\n"
    );
    let mut title = None;
    let mut lines = help.lines();
    while let Some(line) = lines.next() {
        if let Some(flag) = line.strip_prefix("  --") {
            if let Some(title) = title.take() {
                page += &format!("\n## {title}\n\n| flag | default | description |\n|---|---|---|\n");
            }
            let (name, default) = flag.split_once(' ').unwrap_or((flag, ""));
            let description = escape(lines.next().unwrap_or_default());
            page += &format!("| `--{name}` | {} | {description} |\n", code(default.trim_matches('\'')));
        } else if let Some(group) = line.strip_suffix(':') {
            title = Some(group);
        }
    }
    page
}

// ---- commands ----

/// The parts of a command's help.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Help {
    usage: String,
    /// Names with the type of the value, and description.
    flags: Vec<(String, String)>,
    /// Name and summary.
    pub commands: Vec<(String, String)>,
}

impl Help {
    pub fn parse(text: &str) -> Self {
        let mut help = Self::default();
        // The description comes first, and may have indented lines of any kind.
        let mut section = "";
        for line in text.find("Usage:\n").map_or(text, |at| &text[at..]).lines() {
            let item = line.trim();
            if item.is_empty() {
                continue;
            }
            if !line.starts_with(' ') {
                section = line;
            } else if section == "Usage:" {
                if help.usage.is_empty() {
                    item.clone_into(&mut help.usage);
                }
            } else if ["Examples:", "Aliases:", "Global Flags:"].contains(&section) || item.starts_with("-h, --help") {
                // Not about this command, or the same for all.
            } else if item.starts_with('-') {
                let (names, description) = item.split_once("  ").unwrap_or((item, ""));
                help.flags.push((names.to_owned(), description.trim().to_owned()));
            } else if let (true, Some((_, description))) = (line.starts_with("   "), help.flags.last_mut()) {
                description.push_str(&format!(" {item}"));
            } else if let Some((name, summary)) = item.split_once(' ') {
                // Some summaries of parent commands end with a pointer to their help.
                let summary = summary.split(". Use `").next().unwrap_or_default();
                help.commands.push((name.to_owned(), summary.trim().to_owned()));
            }
        }
        help.commands.sort();
        help
    }

    fn flag_table(&self) -> String {
        let mut table = String::new();
        for (names, description) in &self.flags {
            if table.is_empty() {
                table += "\n| flag | description |\n|---|---|\n";
            }
            let word = |word: &str| if word.starts_with('-') { code(word.trim_end_matches(',')) } else { escape(word) };
            let names: Vec<String> = names.split(' ').map(word).collect();
            table += &format!("| {} | {} |\n", names.join(" "), escape(description));
        }
        table
    }
}

fn commands_page(dolmen: &Path) -> Result<String> {
    let mut page = format!(
        "# Commands\n\n{GENERATED}\n\n\
         One binary has them all: [dolmen](#dolmen), [etcdctl](#etcdctl) (`dolmen ctl`), [etcdutl](#etcdutl) (`dolmen utl`),\n\
         [etcd-defrag](#etcd-defrag) (`dolmen defrag`), [etcd gateway](#etcd-gateway) and [etcd grpc-proxy](#etcd-grpc-proxy).\n\
         Add `--help` to a command for its full text. [Old spellings](#old-spellings) keep working.\n\
         See also [Server flags](flags.md), [Exit codes](exit-codes.md) and the [differences from etcd's tools](compatibility.md#etcdctl).\n"
    );
    let tools: [(&str, &[&str]); 6] = [
        ("dolmen", &[]),
        ("etcdctl", &["ctl"]),
        ("etcdutl", &["utl"]),
        ("etcd-defrag", &["defrag"]),
        ("etcd gateway", &["gateway"]),
        ("etcd grpc-proxy", &["grpc-proxy"]),
    ];
    for (title, tool) in tools {
        let mut help = Help::parse(&output(dolmen, &[tool, &["--help"]].concat())?);
        match title {
            // These have a section or a page of their own.
            "dolmen" => help.commands.retain(|(name, _)| {
                !["serve", "ctl", "utl", "defrag", "gateway", "grpc-proxy"].contains(&name.as_str())
            }),
            "etcdctl" => help.flags = Help::parse(&output(dolmen, &["ctl", "options"])?).flags,
            _ => {}
        }
        page += &format!("\n## {title}\n{}", help.flag_table());
        subcommands(dolmen, tool, &[], &help, &hidden_flags(tool)?, &mut page)?;
    }
    Ok(page + &old_spellings(&run::read(&run::root().join(SPELLINGS))?))
}

/// The section on old spellings, from rows such as `etcdctl("cluster rescue", "rescue", ...)`. No help lists them.
fn old_spellings(source: &str) -> String {
    let mut by_command: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for line in source.lines() {
        if let [program @ ("dolmen(" | "etcdctl(" | "etcdutl("), old, _, new, _] =
            line.trim().split('"').collect::<Vec<_>>()[..]
        {
            by_command.entry(new).or_default().push(format!("`{} {old}`", program.trim_end_matches('(')));
        }
    }
    let rows: String =
        by_command.iter().map(|(new, old)| format!("| `dolmen {new}` | {} |\n", old.join(", "))).collect();
    format!(
        "\n## Old spellings\n\n\
         These keep their flags, behaviour and exit codes, also after `dolmen ctl` and `dolmen utl`. Unlike the present commands,\n\
         they [search for no local cluster](connecting.md). `list`, `verify` and `drill` of `etcdctl backup` always ask a member,\n\
         and the spellings of `etcdutl` never do.\n\n\
         | command | old spellings |\n|---|---|\n{rows}"
    )
}

/// Adds a section for each command below `parent`, whose words after `tool` are `path`.
fn subcommands(
    dolmen: &Path,
    tool: &[&str],
    path: &[&str],
    parent: &Help,
    hidden: &[(String, String)],
    page: &mut String,
) -> Result {
    for (name, summary) in &parent.commands {
        let path = [path, &[name.as_str()]].concat();
        let words = [tool, &path].concat();
        let mut help = Help::parse(&output(dolmen, &[&words[..], &["--help"]].concat())?);
        let accepts = |flag: &str| output(dolmen, &[&words[..], &[&format!("{flag}=1"), "--help"]].concat()).is_ok();
        for (names, description) in hidden {
            let flag = names.split(' ').next().unwrap_or_default();
            let is_listed = help.flags.iter().any(|(listed, _)| listed.split(' ').any(|word| word == flag));
            // A command that does not parse its flags accepts any.
            if !is_listed && accepts(flag) && !accepts("--never-existed") {
                help.flags.push((names.clone(), format!("only in Dolmen: {description}")));
            }
        }
        *page += &format!("\n### `{}`\n\n{}.\n", path.join(" "), escape(summary.trim_end_matches('.')));
        if !help.usage.ends_with("[command]") {
            *page += &format!("\n    {}\n", help.usage);
        }
        *page += &help.flag_table();
        if !help.commands.is_empty() {
            let names: Vec<String> = help.commands.iter().map(|(name, _)| code(name)).collect();
            *page += &format!("\nSubcommands: {}.\n", names.join(", "));
        }
        // The commands below `completion` are the names of shells.
        if name != "completion" {
            subcommands(dolmen, tool, &path, &help, hidden, page)?;
        }
    }
    Ok(())
}

/// The flags that Dolmen adds to the commands of a tool, in the form of [`Help::flags`]. The help lists etcd's flags,
/// so it hides them, and they are read from the source.
fn hidden_flags(tool: &[&str]) -> Result<Vec<(String, String)>> {
    let [name @ ("ctl" | "utl")] = tool else { return Ok(Vec::new()) };
    let mut flags = Vec::new();
    for path in tidy::files(&run::root().join(format!("crates/{name}/src/commands"))) {
        flags.extend(hidden_flags_in(&run::read(&path)?));
    }
    Ok(flags)
}

/// Finds definitions such as `Flag::text("name", "default", "description").hidden()`.
fn hidden_flags_in(source: &str) -> Vec<(String, String)> {
    let definitions = source.match_indices(".hidden()").filter_map(|(at, _)| source[..at].rsplit_once("Flag::"));
    let flags = definitions.filter_map(|(_, definition)| {
        let (kind, arguments) = definition.split_once('(')?;
        let strings: Vec<&str> = arguments.split('"').skip(1).step_by(2).collect();
        let value = match kind {
            "boolean" => "",
            "text" => " string",
            _ => " value",
        };
        Some((format!("--{}{value}", strings.first()?), (*strings.last()?).to_owned()))
    });
    flags.collect()
}

// ---- metrics ----

/// Starts a member with every feature that adds metrics, and returns its metrics page.
fn scrape(etcd: &Path, dir: &Path) -> Result<String> {
    let failed = |error: std::io::Error| format!("cannot listen on a free port: {error}");
    // Tracing needs a collector's address. Nothing is sampled, so this one never has to answer.
    let collector = TcpListener::bind("127.0.0.1:0").map_err(failed)?;
    let ports = member::free_ports(4)?;
    let flags = [
        "--metrics=extensive",
        "--auto-tls",
        &format!("--listen-metrics-urls=https://127.0.0.1:{}", ports[3]),
        &format!("--backup-repo={}", dir.join("backups").display()),
        "--enable-distributed-tracing",
        &format!("--distributed-tracing-address={}", collector.local_addr().map_err(failed)?),
    ];
    let mut cluster = Cluster::start_at(etcd, &ports[..3], &dir.join("data"), &flags, None)?;
    // The timeline is the last thing that a new member learns.
    let metrics = wait::until(Duration::from_secs(60), || {
        let page = member::get(cluster.client(0), "/metrics");
        page.filter(|page| page.contains("\ndolmen_timeline_info{"))
            .ok_or_else(|| "the member reports no timeline".to_owned())
    });
    cluster.kill();
    metrics
}

#[derive(Default)]
struct Metric<'a> {
    kind: &'a str,
    help: &'a str,
    labels: BTreeSet<&'a str>,
}

/// Samples of the metrics that have none on a new, healthy member, for the names of their labels.
const RARE_SAMPLES: &[&str] = &[
    r#"dolmen_conditions{kind="",reason=""} 1"#,
    r#"dolmen_prefix_quota_limit{prefix="",unit=""} 1"#,
    r#"dolmen_prefix_quota_used{prefix="",unit=""} 1"#,
];

fn metrics_page(exposition: &str) -> String {
    let mut metrics: BTreeMap<&str, Metric<'_>> = BTreeMap::new();
    for line in exposition.lines().chain(RARE_SAMPLES.iter().copied()) {
        let after = |prefix: &str| line.strip_prefix(prefix).and_then(|rest| rest.split_once(' '));
        if let Some((name, help)) = after("# HELP ") {
            metrics.entry(name).or_default().help = help;
        } else if let Some((name, kind)) = after("# TYPE ") {
            metrics.entry(name).or_default().kind = kind;
        } else if let Some((name, labels)) = line.split_once('{')
            && let Some(metric) = metrics.get_mut(name)
        {
            let names = labels.split('"').step_by(2).filter_map(|part| part.trim_start_matches(',').strip_suffix('='));
            metric.labels.extend(names);
        }
    }
    let mut own = String::new();
    let mut etcd = String::new();
    for (name, Metric { kind, help, labels }) in metrics {
        if name.starts_with("dolmen_") {
            let labels: Vec<String> = labels.into_iter().map(code).collect();
            own += &format!("| `{name}` | {kind} | {} | {} |\n", labels.join(", "), escape(help));
        } else {
            etcd += &format!("| `{name}` | {kind} | {} |\n", escape(help));
        }
    }
    format!(
        "# Metrics\n\n{GENERATED}\n\n\
         Served at `/metrics` on the client port and on `--listen-metrics-urls`. See [Monitoring](../guide/monitoring.md) for alerts.\n\n\
         ## Dolmen's own\n\n\
         The metrics of backups, TLS and tracing appear when that feature is on.\n\n\
         | metric | type | labels | description |\n|---|---|---|---|\n{own}\n\
         ## Shared with etcd\n\n\
         Labels and buckets are etcd's. [Compatibility](compatibility.md#metrics) lists those whose meaning differs.\n\n\
         | metric | type | description |\n|---|---|---|\n{etcd}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn help_is_split_into_usage_flags_and_commands() {
        let text = "About\n  --not a flag\n\nUsage:\n  tool a [flags]\n\nExamples:\n  tool a b\n\nFlags:\n  -h, --help   help\n  \
                    -w, --write string   first\n                       second\n\nGlobal Flags:\n      --all   no\n\n\
                    Only in Dolmen:\n  b   Does b. Use `tool b --help` to see subcommands\n";
        let pair = |first: &str, second: &str| vec![(first.to_owned(), second.to_owned())];
        let expected = Help {
            usage: "tool a [flags]".into(),
            flags: pair("-w, --write string", "first second"),
            commands: pair("b", "Does b"),
        };
        assert_eq!(Help::parse(text), expected);
    }

    #[test]
    fn hidden_flags_are_read_from_the_source() {
        let source = r#"Flag::boolean("shown", "no"), Flag::text("at", "", "a time (rev:N)").hidden(),"#;
        assert_eq!(hidden_flags_in(source), [("--at string".to_owned(), "a time (rev:N)".to_owned())]);
        assert!(hidden_flags(&["ctl"]).expect("the sources").iter().any(|(names, _)| names == "--at string"));
    }

    #[test]
    fn old_spellings_are_read_from_the_source() {
        let section = old_spellings(&run::read(&run::root().join(SPELLINGS)).expect("the source"));
        assert!(
            section.contains("| `dolmen rescue` | `etcdutl rescue`, `etcdctl cluster`, `etcdctl cluster rescue` |")
        );
    }

    #[test]
    fn server_flags_are_listed_under_their_group() {
        let page = flags_page("Usage:\n\n  etcd --help\n\nMember:\n  --name 'default'\n      One of a|b.\n");
        assert!(!page.contains("## Usage") && page.contains("## Member"), "{page}");
        assert!(page.ends_with("| `--name` | `default` | One of a\\|b. |\n"), "{page}");
    }

    #[test]
    fn metrics_are_listed_with_label_names_and_without_values() {
        let page = metrics_page("# HELP dolmen_a Some.\n# TYPE dolmen_a gauge\ndolmen_a{to=\"x,y=\",of=\"z\"} 7\n");
        assert!(page.contains("| `dolmen_a` | gauge | `of`, `to` | Some. |\n"), "{page}");
    }
}
