//! The command lines that are run, and the commands that need none.

/// A command line without its endpoints. [`Site::fill_in`](super::site::Site::fill_in) replaces the words in braces.
#[derive(Clone, Copy)]
pub struct Line {
    pub text: &'static str,
    /// Whether etcd's tools have it. They then set how long it waits, and what it says.
    pub is_of_etcd: bool,
    /// Whether its exit code says that the cluster is well, or that a step is safe. A success is then no improvement.
    pub is_verdict: bool,
    /// Whether it asks each member on its own. The cause of a failure is then a member that does not answer.
    pub asks_each: bool,
    /// The beginnings of the paths in its JSON whose values differ between two runs of one release.
    pub unstable: &'static [&'static str],
    /// The field that identifies a row of its JSON, if the rows have no fixed order.
    pub row_id: Option<&'static str>,
}

const fn own(text: &'static str) -> Line {
    Line { text, is_of_etcd: false, is_verdict: false, asks_each: false, unstable: &[], row_id: None }
}

const fn etcd(text: &'static str) -> Line {
    Line { is_of_etcd: true, ..own(text) }
}

impl Line {
    const fn verdict(self) -> Self {
        Self { is_verdict: true, ..self }
    }

    const fn asking_each(self) -> Self {
        Self { asks_each: true, ..self }
    }

    const fn with_unstable(self, unstable: &'static [&'static str]) -> Self {
        Self { unstable, ..self }
    }

    const fn rows_by(self, field: &'static str) -> Self {
        Self { row_id: Some(field), ..self }
    }
}

/// It runs until it has answered the request for its first page.
pub const CONSOLE: &str = "console --no-open";

/// The id of a base backup is random.
const BASE_IDS: &[&str] = &[".id", ".bases.id", ".repositories.base.id"];
/// The size of the first base varies between runs too.
const LISTED_BASES: &[&str] = &[".id", ".bases.id", ".bases.bytes"];
/// Members archive, drill and learn of new backups at times of their own.
const BACKUP_PROGRESS: &[&str] = &[".repositories.newest", ".repositories.archive", ".repositories.drill"];
/// These checks judge the machine of the test, the commands that run beside doctor, or depend on the time.
const TIMED_CHECKS: &[&str] = &[
    ".findings[machine.",
    ".findings[consensus.",
    ".findings[clients.",
    ".findings[protection.archive]",
    ".findings[protection.drill]",
];

/// These change nothing, so they run at the same time.
pub const READS: &[Line] = &[
    own("backup list -w json").with_unstable(LISTED_BASES),
    own("backup status -w json").verdict().asking_each().with_unstable(BACKUP_PROGRESS),
    own("backup verify -w json").verdict().with_unstable(BASE_IDS),
    own(CONSOLE),
    own("doctor -w json").verdict().rows_by("check").with_unstable(TIMED_CHECKS),
    own("history /app/lost --values -w json"),
    own("history /app/ --prefix --since=rev:3 -w json"),
    own("history /app/changed --diff=rev:4"),
    own("history status -w json"),
    own("quota list -w json"),
    own("rescue -w json").rows_by("kind").with_unstable(&[".conditions"]),
    own("restore points -w json"),
    own("rewind --at=rev:6 -w json"),
    own("space -w json").asking_each(),
    own("space --cluster -w json").asking_each(),
    own("top --by=prefix -w json"),
    own("undo -w json"),
    own("undo /app/lost -w json"),
    own("undo /app/ --prefix --at=rev:6 --exact -w json"),
    own("undo /app/lost --from=repository --at=rev:6 -w json"),
    own("undo --revert={run} -w json"),
    own("undo list -w json"),
    own("ctl get /app/lost --at=rev:6 -w json"),
    etcd("ctl alarm list -w json"),
    etcd("ctl endpoint health --cluster -w json").verdict().rows_by("endpoint"),
    etcd("ctl endpoint status --cluster -w json"),
    etcd("ctl get /app/changed -w json"),
    etcd("ctl get /app/changed --consistency=s --decode"),
    etcd("ctl member list -w json"),
    etcd("ctl member list --consistency=s -w json"),
];

/// These change the cluster, or cannot run twice at once. With a quorum, they run in this order, each while `m1` leads.
pub const CHANGES: &[Line] = &[
    own("backup now --label=incident -w json").with_unstable(BASE_IDS),
    own("backup drill -w json").verdict(),
    own("shadow --dry-run"),
    own("shadow leave"),
    own("undo /app/lost --apply --plan-hash={hash} -w json"),
    own("rewind --at=rev:6 --apply --plan-hash={hash} -w json"),
    own("history purge /app/changed -w json").verdict(),
    own("quota set /other/ --keys=9 -w json"),
    own("quota remove /limited/ -w json"),
    own("ctl member drain m1").verdict(),
    own("ctl member drain m2").verdict(),
    own("ctl move-leader --auto -w json"),
    etcd("ctl snapshot save snapshot.db"),
    etcd("ctl put /app/new value -w json"),
    etcd("ctl del /app/changed -w json"),
    etcd("ctl defrag"),
    etcd("defrag --command-timeout=5s"),
    etcd("ctl alarm disarm -w json"),
    etcd("ctl member remove {m2} -w json"),
];

/// The commands without a line, each with its subcommands.
pub const LEFT_OUT: &[&[&str]] = &[OFFLINE, SERVERS, AS_IN_ETCD];

/// These contact no member.
const OFFLINE: &[&str] = &[
    "backup accept-loss",
    "backup check-repo",
    "backup copy",
    "backup export",
    "backup prune",
    "backup release",
    "backup timeline",
    "branch",
    "completion",
    "help",
    "install-links",
    "restore",
    "salvage",
    "shadow report",
    "utl",
    "version",
    "ctl completion",
    "ctl help",
    "ctl options",
    "ctl snapshot restore",
    "ctl snapshot status",
    "ctl version",
];

/// These serve until they are stopped.
const SERVERS: &[&str] = &["gateway", "grpc-proxy", "serve", "up"];

/// Dolmen adds nothing to these. The suite `tools-diff` compares them with etcdctl.
const AS_IN_ETCD: &[&str] = &[
    "ctl auth",
    "ctl check",
    "ctl compaction",
    "ctl downgrade",
    "ctl elect",
    "ctl endpoint hashkv",
    "ctl lease",
    "ctl lock",
    "ctl make-mirror",
    "ctl member add",
    "ctl member promote",
    "ctl member update",
    "ctl role",
    "ctl txn",
    "ctl user",
    "ctl watch",
];
