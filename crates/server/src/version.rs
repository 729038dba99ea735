//! The versions of this binary, and the commit from which it was built.

use dolmen_member::version::ETCD;

/// The commit from which it was built; `None` outside a repository.
pub const COMMIT: Option<&str> = option_env!("DOLMEN_COMMIT");

/// The output of `etcd --version`, in etcd's format with an additional last line.
pub fn text() -> String {
    let architecture = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    format!(
        "etcd Version: {ETCD}\nGit SHA: {}\nGo Version: none\nGo OS/Arch: {}/{architecture}\nDolmen Version: {}\n",
        COMMIT.unwrap_or("Not provided (built outside of a repository, or for development)"),
        std::env::consts::OS,
        env!("CARGO_PKG_VERSION")
    )
}
