//! The output of `etcd --help` and `dolmen serve --help`: every flag with a short description, in groups; and the flags
//! for shell completion.

use std::fmt::Write;

use crate::{FLAGS, Flag, FlagKind, Support};

/// The short usage message.
pub const USAGE: &str = "Usage:

  etcd [flags]              Start a member (dolmen serve [flags] is the same).
  etcd --version            Show the versions.
  etcd --help               Show every flag.
";

/// Explains the variables, the configuration file, and flags without effect.
const NOTES: &str = "
Every flag may also be given as a variable: ETCD_DATA_DIR for --data-dir. Not both at once. Or all of them are in a file of
YAML or JSON, --config-file; other flags and variables are then ignored.
The durations and sizes of backups, history, scrub and --max-in-flight-bytes take units: 90s, 1h30m, 7d; 4GB, 1.5GiB.
Flags marked (no effect) are accepted for compatibility with etcd; Dolmen does not need them.
";

/// The complete help.
pub fn text() -> String {
    let mut text = format!("{USAGE}{NOTES}");
    for group in FLAGS {
        // Writing to a string cannot fail.
        let _ = write!(text, "\n{}:\n", group.title);
        for flag in group.flags {
            let _ = write!(text, "  --{} {}\n      {}{}\n", flag.name, default(flag), flag.what, note(flag));
        }
    }
    text
}

fn default(flag: &Flag) -> String {
    match flag.kind {
        FlagKind::Text | FlagKind::List | FlagKind::Urls => format!("'{}'", flag.default),
        FlagKind::Bool
        | FlagKind::Int
        | FlagKind::Uint
        | FlagKind::Size
        | FlagKind::Duration
        | FlagKind::OwnDuration => flag.default.to_owned(),
    }
}

fn note(flag: &Flag) -> String {
    match flag.support {
        Support::NoEffect(why) => format!(" (no effect: {why})"),
        Support::Full => String::new(),
    }
}

const fn count() -> usize {
    let (mut group, mut count) = (0, 0);
    while group < FLAGS.len() {
        count += FLAGS[group].flags.len();
        group += 1;
    }
    count
}

/// The flags in the form of the `dolmen` command table, for the completion of `dolmen serve`.
pub static COMPLETION: [dolmen_cli::Flag; count()] = {
    let mut flags = [const { dolmen_cli::Flag::text("", "", "") }; count()];
    let (mut group, mut at) = (0, 0);
    while group < FLAGS.len() {
        let mut one = 0;
        while one < FLAGS[group].flags.len() {
            let Flag { name, kind, what, .. } = FLAGS[group].flags[one];
            flags[at] = match kind {
                FlagKind::Bool => dolmen_cli::Flag::boolean(name, what),
                _ => dolmen_cli::Flag::text(name, "", what),
            };
            at += 1;
            one += 1;
        }
        group += 1;
    }
    flags
};
