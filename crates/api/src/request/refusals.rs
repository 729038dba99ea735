//! Counts refusals and timeouts among the member's conditions, by reason, client, user and prefix.

use std::time::Duration;

use bytes::Bytes;
use dolmen_types::conditions::{Condition, Kind, Reason};

use crate::methods::Method;
use crate::request::audit;
use crate::request::call::Call;
use crate::status::{self, Code, Status};
use crate::telemetry::callers::prefix_of;
use crate::telemetry::stats::CallGuard;

/// A cancelled call only counts as a timeout after this long; an earlier cancellation does not show that the member is
/// slow. The value is just below one second, which is a common client timeout.
const MIN_TIMEOUT: Duration = Duration::from_millis(900);

/// A unary call in progress. Most clients cancel a call at their deadline, which drops it without a result.
pub struct Pending<'c> {
    pub call: &'c Call,
    pub request: &'c Bytes,
    pub guard: &'c CallGuard,
}

impl Pending<'_> {
    /// Marks the call as completed, so that it is not recorded as cancelled. The caller records its result.
    pub fn finish(self) {
        std::mem::forget(self);
    }
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        record(self.call, self.request, &status::CANCELED, self.guard.elapsed());
    }
}

/// Counts a call that has ended with `error` after `waited`.
pub fn record(call: &Call, request: &[u8], error: &Status, waited: Duration) {
    let method = call.method;
    let Some(reason) = reason(method, error, waited) else { return };
    if reason != Reason::Token && audit::is_probe(method, request) {
        return;
    }
    let evidence = match reason {
        Reason::Timeout => format!("{method:?} of {} bytes, after {waited:.1?}: {error}", request.len()),
        _ => format!("{method:?}: {error}"),
    };
    let mut condition = describe(call, audit::first_key(method, request), reason, &evidence);
    // Only record names of existing users: an unknown name may be a password typed into the wrong field.
    if method == Method::Authenticate
        && let Some(name) = audit::login_name(request).filter(|name| call.local.node().auth().roles_of(name).is_ok())
    {
        condition.user = name;
    }
    call.local.server.conditions.record(condition);
}

/// Counts a refused request on a stream that continues.
pub fn record_in_stream(call: &Call, key: &[u8], error: &Status) {
    call.local.server.conditions.record(describe(call, key, error.reason, &format!("{:?}: {error}", call.method)));
}

fn describe(call: &Call, key: &[u8], reason: Reason, evidence: &str) -> Condition {
    let failure = call.transport.failure(reason, evidence);
    Condition { user: call.token_user().unwrap_or(failure.user), prefix: audit::text(prefix_of(key)), ..failure }
}

/// The reason under which the error is counted; `None` if the error is a normal end of such a call.
fn reason(method: Method, error: &Status, waited: Duration) -> Option<Reason> {
    let waits_by_design = method.info().is_stream() || matches!(method, Method::Lock | Method::Campaign);
    match (error.code, error.reason) {
        // Applications call these methods too, and older etcd releases allowed that, so a denial is worth reporting.
        (_, Reason::Permission) if matches!(method, Method::MemberList | Method::Compact) => Some(Reason::Permission),
        // Most errors of administrative calls are not counted: administrators see them anyway, and tools try calls to
        // test their permissions.
        (_, reason) if !method.is_for_applications() => {
            (reason.kind_of_request() != Kind::RequestFailed && reason != Reason::Permission).then_some(reason)
        }
        (_, Reason::Other) if waits_by_design => None,
        (Code::Canceled | Code::DeadlineExceeded, _) if waited >= MIN_TIMEOUT => Some(Reason::Timeout),
        (Code::Canceled, _) => None,
        (_, reason) => Some(reason),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn giving_up_is_a_timeout_only_after_an_unexpected_wait() {
        for (method, error, seconds, expected) in [
            (Method::Put, status::CANCELED, 5, Some(Reason::Timeout)),
            (Method::Put, status::CANCELED, 0, None),
            (Method::Put, status::DEADLINE_EXCEEDED, 0, Some(Reason::Other)),
            (Method::Lock, status::DEADLINE_EXCEEDED, 5, None),
            (Method::MemberList, status::USER_EMPTY, 0, Some(Reason::Permission)),
            (Method::Watch, status::CANCELED, 5, None),
            (Method::Authenticate, status::AUTH_NOT_ENABLED, 0, None),
        ] {
            assert_eq!(reason(method, &error, Duration::from_secs(seconds)), expected, "{method:?} {error}");
        }
    }
}
