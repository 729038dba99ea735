//! Advice for errors: lines `hint: ...` on stderr, after the `Error:` line that scripts read.

use dolmen_cli::Failure;
use dolmen_cli::shell::Suggestion;
use dolmen_client::{Code, ConnectionError, ConnectionReason, Error, text};

/// How to resolve the alarm NOSPACE.
pub fn make_room() -> String {
    let [compact, defrag, disarm] =
        ["etcdctl compaction REVISION", "etcdctl defrag", "etcdctl alarm disarm"].map(Suggestion::here);
    format!(
        "reads and deletes still work: delete keys, then `{compact}`; a Dolmen lifts its alarm itself once it is below 95 % of \
         the quota, etcd needs `{defrag}` and `{disarm}`"
    )
}

/// Ends a command because of a failed call, with exit code 1 and advice if there is any.
pub fn failure(error: &Error) -> Failure {
    failure_with(1, error, "")
}

/// Like [`failure`], with an exit code and the error inside a sentence: `{before} ({error})`, or alone if `before` is
/// empty.
pub fn failure_with(code: u8, error: &Error, before: &str) -> Failure {
    let failure =
        if before.is_empty() { Failure::new(code, error) } else { Failure::new(code, format!("{before} ({error})")) };
    advise(failure, error)
}

/// Like [`failure`], for a call that etcd does not have. `lacks` completes the hint "this server ..." for such a
/// server.
pub fn failure_of_ours(error: &Error, lacks: &str) -> Failure {
    let failure = failure(error);
    if error.code() == Code::Unimplemented {
        failure.hint(format!("this server {lacks}: it is etcd's, or an older Dolmen"))
    } else {
        failure
    }
}

/// Adds the advice for `error`.
pub fn advise(mut failure: Failure, error: &Error) -> Failure {
    for hint in hints(error) {
        failure = failure.hint(hint);
    }
    failure
}

/// The advice for an error; empty if the error is self-explanatory.
pub fn hints(error: &Error) -> Vec<String> {
    let mut hints = Vec::new();
    if error.is(text::NO_SPACE) {
        let list = Suggestion::here("etcdctl alarm list");
        hints.push(format!(
            "a member has reached its quota (--quota-backend-bytes), or its disk is full: `{list}` says which"
        ));
        hints.push(make_room());
    } else if error.is(text::USER_EMPTY) {
        hints.push("authentication is on: give --user name[:password]".to_owned());
    } else if error.is(text::NO_LEADER) {
        let status = Suggestion::here("etcdctl endpoint status --cluster");
        hints.push(format!("the member sees no leader; `{status}` shows who answers"));
    }
    if let Some(connection) = error.connection() {
        hints.extend(connection_hint(connection));
    }
    hints
}

fn connection_hint(at: &ConnectionError) -> Option<String> {
    let endpoint = &at.endpoint;
    Some(match at.reason {
        ConnectionReason::Refused => format!("connection refused: nobody listens at {endpoint}"),
        ConnectionReason::UnknownHost => format!("the host of {endpoint} has no address: {}", at.text),
        ConnectionReason::Timeout => format!("{endpoint} does not answer; a firewall may swallow the packets"),
        ConnectionReason::ServerCertificate => {
            format!(
                "the certificate of {endpoint} is not accepted; look at --cacert, and at the name in it: {}",
                at.text
            )
        }
        ConnectionReason::ClientCertificate => {
            format!("{endpoint} does not accept this client's certificate; look at --cert and --key: {}", at.text)
        }
        ConnectionReason::Protocol => other_scheme(endpoint),
        // One side used TLS and the other did not, so the server disconnects at once.
        ConnectionReason::Other if at.text.ends_with("EOF") || at.text.contains("server preface") => {
            other_scheme(endpoint)
        }
        ConnectionReason::Configuration => at.text.clone(),
        ConnectionReason::Other => format!("{endpoint}: {}", at.text),
    })
}

fn other_scheme(endpoint: &str) -> String {
    // A certificate that is revoked or has a disallowed name is refused without an explanation.
    let refused = if endpoint.starts_with("https://") {
        " Or has it refused this client's certificate? Its log says so."
    } else {
        ""
    };
    format!(
        "{endpoint} does not speak as a client port would; is it https:// instead of http://, or the reverse, or the port for \
         members?{refused}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use dolmen_client::Code;

    #[test]
    fn a_full_store_is_explained_and_other_errors_stand_alone() {
        let full = Error::status(Code::ResourceExhausted, text::NO_SPACE);
        let failure = failure_with(1, &full, "failed to grant lease");
        assert_eq!(
            failure.text(),
            Some("failed to grant lease (etcdserver: mvcc: database space exceeded)"),
            "the error line is etcd's"
        );
        assert_eq!(hints(&full).len(), 2);
        assert!(hints(&Error::status(Code::OutOfRange, text::COMPACTED)).is_empty());
    }

    #[test]
    fn the_other_scheme_is_suspected_however_the_connection_ends() {
        for end in ["EOF", "connection reset by peer"] {
            let text = format!("error reading server preface: {end}");
            let at = ConnectionError { endpoint: "http://a:1".into(), reason: ConnectionReason::Other, text };
            assert!(connection_hint(&at).is_some_and(|hint| hint.contains("is it https://")), "{end}");
        }
    }
}
