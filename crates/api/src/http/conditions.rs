//! The page of a member's conditions. It needs no quorum: callers are checked against the local copy of the users.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dolmen_auth::Identity;
use dolmen_grpc::body::Body;
use dolmen_grpc::page::{JSON, error, page};
use dolmen_proto::etcdserverpb::AuthenticateRequest;
use dolmen_types::MemberId;
use dolmen_types::conditions::{Member, Report};
use http::{HeaderMap, Response, StatusCode};
use tokio::time::Instant;

use crate::methods::Method;
use crate::request::call::{Call, Transport};
use crate::services::{conditions, users};
use crate::state::server::{Local, Server};
use crate::status::{self, Status};
use crate::telemetry::recent;

/// How long to wait for the latest users and tokens.
const CATCH_UP: Duration = Duration::from_millis(300);

/// Serves the page to any authenticated user. `serving`: whether the member serves clients.
pub async fn serve(local: &Arc<Local>, transport: &Transport, headers: &HeaderMap, serving: bool) -> Response<Body> {
    let is_root = match is_root(local, transport, headers).await {
        Ok(is_root) => is_root,
        Err(refusal) => return error(StatusCode::UNAUTHORIZED, &refusal.message),
    };
    let mut report = report(&local.server, serving, !is_root);
    for condition in report.conditions.iter_mut().filter(|condition| !is_root && condition.kind.names_clients()) {
        (condition.subject, condition.user, condition.prefix, condition.evidence) = Default::default();
    }
    render(&report)
}

/// A report as a response.
pub fn render(report: &Report) -> Response<Body> {
    page(JSON, serde_json::to_string(report).expect("a report has only texts and numbers") + "\n")
}

/// Returns whether the caller is root. Fails if the caller is not a known user.
async fn is_root(local: &Arc<Local>, transport: &Transport, headers: &HeaderMap) -> Result<bool, Status> {
    if !local.node().is_auth_enabled() {
        return Ok(true);
    }
    let mut call = Call::admit(local.clone(), Arc::new(transport.clone()), Method::Recent, headers)?;
    call.deadline = Some(Instant::now() + CATCH_UP);
    let who = match call.caller.bare_token()?.and_then(|token| token.strip_prefix("Basic ")) {
        None => call.identify().await?,
        Some(encoded) => {
            let request = credentials(encoded).ok_or(status::AUTH_FAILED)?;
            if local.node().follows() {
                let _no_quorum = local.read_index(call.deadline).await;
            }
            let revision = users::login(&call, &request).await;
            call.observe(|facts| facts.outcome = Some(revision.clone().map(drop)));
            Some(Identity { user: request.name, revision: revision? })
        }
    };
    let auth = local.node().auth();
    auth.check_known(who.as_ref()).map_err(status::of)?;
    Ok(auth.check_admin(who.as_ref()).is_ok())
}

fn credentials(encoded: &str) -> Option<AuthenticateRequest> {
    let text = String::from_utf8(STANDARD.decode(encoded).ok()?).ok()?;
    let (name, password) = text.split_once(':')?;
    Some(AuthenticateRequest { name: name.to_owned(), password: password.to_owned() })
}

fn report(server: &Server, serving: bool, redacted: bool) -> Report {
    let (status, membership) = (server.node.status(), server.node.members());
    let members = membership.members.values().map(|member| {
        let link = server.host.as_ref().map(|host| host.link(member.id)).unwrap_or_default();
        Member {
            id: member.id.get(),
            name: member.name.clone(),
            peer_urls: member.peer_urls.clone(),
            client_urls: member.client_urls.clone(),
            learner: member.is_learner,
            sending: link.sending,
            receiving: link.receiving,
        }
    });
    Report {
        conditions: conditions::all(server),
        time: recent::now(),
        serving,
        redacted,
        cluster_id: status.cluster_id,
        member_id: status.member_id.get(),
        leader: status.leader.map_or(0, MemberId::get),
        term: status.term.get(),
        committed: status.committed.get(),
        synced: server.node.logged().get(),
        revision: server.node.revision(),
        members: members.collect(),
    }
}
