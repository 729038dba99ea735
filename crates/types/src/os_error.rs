//! The texts of operating system errors, which scripts written for etcd may look for.

use std::io;

/// Go has glibc's texts. These are the ones for files and sockets that musl, and so the static binary, words otherwise.
const TEXTS: &[(i32, &str)] = &[
    (libc::EADDRINUSE, "address already in use"),
    (libc::EADDRNOTAVAIL, "cannot assign requested address"),
    (libc::EBUSY, "device or resource busy"),
    (libc::ECONNABORTED, "software caused connection abort"),
    (libc::EDQUOT, "disk quota exceeded"),
    (libc::EHOSTUNREACH, "no route to host"),
    (libc::EIO, "input/output error"),
    (libc::ELOOP, "too many levels of symbolic links"),
    (libc::EMFILE, "too many open files"),
    (libc::EMSGSIZE, "message too long"),
    (libc::ENAMETOOLONG, "file name too long"),
    (libc::ENETRESET, "network dropped connection on reset"),
    (libc::ENETUNREACH, "network is unreachable"),
    (libc::ENOMEM, "cannot allocate memory"),
    (libc::ENOTCONN, "transport endpoint is not connected"),
    (libc::ENOTSOCK, "socket operation on non-socket"),
    (libc::ENOTTY, "inappropriate ioctl for device"),
    (libc::EOPNOTSUPP, "operation not supported"),
    (libc::EOVERFLOW, "value too large for defined data type"),
    (libc::ESPIPE, "illegal seek"),
    (libc::ETIMEDOUT, "connection timed out"),
    (libc::EXDEV, "invalid cross-device link"),
];

/// An operating system error as Go prints it: `connection refused`, not `Connection refused (os error 111)`.
pub fn os_text(error: &io::Error) -> String {
    if let Some((_, text)) = TEXTS.iter().find(|(code, _)| error.raw_os_error() == Some(*code)) {
        return (*text).to_owned();
    }
    let text = error.to_string();
    let text = text.split(" (os error").next().unwrap_or(&text);
    let mut letters = text.chars();
    match letters.next() {
        Some(first) if error.raw_os_error().is_some() => first.to_lowercase().chain(letters).collect(),
        _ => text.to_owned(),
    }
}

#[cfg(all(test, target_env = "gnu"))]
mod tests {
    use super::*;

    #[test]
    fn every_text_is_that_of_glibc() {
        for code in 1..=libc::EHWPOISON {
            let error = io::Error::from_raw_os_error(code);
            let text = format!("{} (os error {code})", os_text(&error));
            assert_eq!(text.to_lowercase(), error.to_string().to_lowercase());
        }
    }
}
