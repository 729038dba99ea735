//! Reports to systemd: the member's state, and whether a restart can help.

use std::ffi::OsStr;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// `EX_CONFIG`, after which `dolmen.service` does not restart.
const EXIT_SETTINGS: u8 = 78;

/// Whether `dolmen.service` has started this process.
pub fn is_own_unit() -> bool {
    std::env::var_os("DOLMEN_SYSTEMD_UNIT").is_some_and(|value| value == "true")
}

/// The exit code of a start that needs other settings. Outside Dolmen's own unit, it is etcd's.
pub fn exit_code_for_settings() -> u8 {
    if is_own_unit() { EXIT_SETTINGS } else { 1 }
}

/// Sends a state such as `READY=1`, as `sd_notify` does.
pub fn notify(state: &str) {
    let Some(name) = std::env::var_os("NOTIFY_SOCKET") else { return };
    let sent = address(&name).and_then(|address| UnixDatagram::unbound()?.send_to_addr(state.as_bytes(), &address));
    if let Err(error) = sent {
        tracing::warn!(%error, state, "cannot notify systemd");
    }
}

/// A name that begins with `@` is an abstract socket, outside the file system.
fn address(name: &OsStr) -> std::io::Result<SocketAddr> {
    match name.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name),
        None => SocketAddr::from_pathname(name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sockets_are_files_or_names() {
        let address = |name: &str| address(OsStr::new(name)).unwrap();
        assert_eq!(address("/run/notify").as_pathname(), Some("/run/notify".as_ref()));
        assert_eq!(address("@a/b").as_abstract_name(), Some(&b"a/b"[..]));
    }
}
