//! Decides which request headers are malformed, by the rules of Go's gRPC server.
//!
//! nghttp2's own checks are stricter, and cannot be relaxed one by one. They reject etcd's Go client 3.5.0, whose
//! `:authority` is `#initially=[ENDPOINTS]`, and the client 3.4, which sends the path of a Unix socket.

use libnghttp2_sys as sys;

use crate::head::Head;

/// The pseudo-headers of a request.
const PSEUDO: [&[u8]; 5] = [b":method", b":path", b":authority", b":scheme", b":protocol"];

/// # Errors
/// The first problem. It quotes no value, because values may be secrets.
pub(crate) fn request(head: &Head) -> Result<(), &'static str> {
    let (mut seen, mut has_regular, mut has_host) = ([false; PSEUDO.len()], false, false);
    for (name, value) in head.iter() {
        // SAFETY: the function reads the given number of bytes.
        if unsafe { sys::nghttp2_check_header_value(value.as_ptr(), value.len()) } == 0 {
            return Err("a header value contains a control character");
        }
        if name.starts_with(b":") {
            let index = PSEUDO.iter().position(|known| *known == name).ok_or("unknown pseudo-header")?;
            if has_regular {
                return Err("a pseudo-header follows a regular header");
            }
            if std::mem::replace(&mut seen[index], true) {
                return Err("duplicate pseudo-header");
            }
            continue;
        }
        has_regular = true;
        // SAFETY: the function reads the given number of bytes.
        if unsafe { sys::nghttp2_check_header_name(name.as_ptr(), name.len()) } == 0 {
            return Err("a header name is not a lower-case token");
        }
        if name == b"connection" {
            return Err("HTTP/2 forbids the connection header");
        }
        if name == b"host" && std::mem::replace(&mut has_host, true) {
            return Err("duplicate host header");
        }
    }
    match seen {
        [false, ..] => Err("missing :method"),
        [_, false, ..] => Err("missing :path"),
        [_, _, false, ..] if !has_host => Err("missing :authority"),
        _ => Ok(()),
    }
}
