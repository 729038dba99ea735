//! The plain HTTP side of the client port: version, health, metrics, and etcd's responses to everything else.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use dolmen_grpc::body::{Body, RequestBody};
use dolmen_grpc::page::{Encoding, JSON, TEXT, error, page};
use dolmen_grpc::websocket;
use dolmen_types::MemberId;
use dolmen_types::conditions::Reason;
use http::header::{ALLOW, CONNECTION, HOST, HeaderName, HeaderValue, LOCATION, ORIGIN, X_CONTENT_TYPE_OPTIONS};
use http::request::Parts;
use http::{HeaderMap, Method, Request, Response, StatusCode, Uri, Version};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde_json::json;

use crate::http::{conditions, gateway, metrics};
use crate::request::call::Transport;
use crate::services::health::{self, Check, HealthFailure, Probe, Report};
use crate::state::server::{DebugPage, Local};
use crate::status;

/// The characters that Go escapes in a path.
const IN_PATH: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'/')
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~')
    .remove(b'$')
    .remove(b'&')
    .remove(b'+')
    .remove(b',')
    .remove(b':')
    .remove(b';')
    .remove(b'=')
    .remove(b'@');

const METRICS: HeaderValue = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");

/// The pages that a listener serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pages {
    /// All pages, after checks of the host and CORS.
    Client,
    /// Health and metrics only, unchecked (`--listen-metrics-urls`).
    Metrics,
}

/// Answers one plain HTTP request.
pub async fn serve(
    local: Arc<Local>,
    request: Request<RequestBody>,
    pages: Pages,
    transport: &Transport,
) -> Response<Body> {
    let (mut head, body) = request.into_parts();
    let moved = clean_path(&mut head);
    if pages == Pages::Metrics {
        return match moved {
            Some(moved) => moved,
            None => health_and_metrics(&local, &head).await.unwrap_or_else(not_found),
        };
    }
    if head.uri.path() == dolmen_types::conditions::PATH {
        return conditions_page(&local, &head, transport, local.server.suspension.cause().is_none()).await;
    }
    let route = gateway_route(&local, head.uri.path());
    let refused = if transport.secure {
        route.as_ref().and_then(|_| check_name(&local, transport))
    } else {
        check_host(&local, &head)
    };
    if let Some(refused) = refused.or_else(|| check_origin(&local, &head.headers)) {
        return refused;
    }
    let is_routed = route.is_some();
    let mut response = if head.method == Method::OPTIONS {
        Response::new(Body::Empty)
    } else if let Some(moved) = moved {
        moved
    } else if let Some(route) = route {
        if websocket::is_wanted(&head.headers) {
            let route = route.into_owned();
            let (max, local, transport) = (gateway::max_text_bytes(&local), local.clone(), transport.clone());
            websocket::accept(&mut head, max, move |head, body| async move {
                gateway::serve(&local, &transport, &route, &head, body).await
            })
        } else {
            gateway::serve(&local, transport, &route, &head, body).await
        }
    } else {
        match health_and_metrics(&local, &head).await {
            Some(response) => response,
            None => match debug_page(&local, &head).await {
                Some(response) => response,
                None => other_pages(&local, &head),
            },
        }
    };
    // The paths of all of etcd's APIs begin with a version. Only two path segments are recorded, because the rest may
    // be a key.
    if response.status() == StatusCode::NOT_FOUND
        && !is_routed
        && ["/v2", "/v3"].iter().any(|api| head.uri.path().starts_with(api))
    {
        let path = head.uri.path().split('/').take(3).collect::<Vec<_>>().join("/");
        local.server.conditions.record(transport.failure(Reason::Unsupported, format_args!("{} {path}", head.method)));
    }
    // Behind a load balancer, a client only gets to another member with a new connection.
    if is_routed && head.version == Version::HTTP_11 && local.server.suspension.cause().is_some() {
        response.headers_mut().entry(CONNECTION).or_insert(HeaderValue::from_static("close"));
    }
    add_cors(&local, &head.headers, response.headers_mut());
    response
}

/// Answers a request for the member's conditions. `serving`: whether it serves clients.
pub async fn conditions_page(local: &Arc<Local>, head: &Parts, transport: &Transport, serving: bool) -> Response<Body> {
    let refused = if transport.secure { None } else { check_host(local, head) };
    if let Some(refused) = refused.or_else(|| check_origin(local, &head.headers)).or_else(|| get_only(head)) {
        return refused;
    }
    conditions::serve(local, transport, &head.headers, serving).await
}

/// Decodes escapes in the path, and redirects paths with double slashes or dots to the normalised path, as Go's servers
/// do: some clients join a base address ending in `/` with a path starting with one.
fn clean_path(head: &mut Parts) -> Option<Response<Body>> {
    let asked = percent_decode_str(head.uri.path()).decode_utf8_lossy().into_owned();
    let mut names: Vec<&str> = Vec::new();
    for name in asked.split('/') {
        match name {
            "" | "." => {}
            ".." => drop(names.pop()),
            name => names.push(name),
        }
    }
    let ends_open = asked.ends_with('/') || names == ["v3"];
    let clean = format!("/{}{}", names.join("/"), if ends_open && !names.is_empty() { "/" } else { "" });
    let query = head.uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    let location = format!("{}{query}", utf8_percent_encode(&clean, IN_PATH));
    if clean == asked {
        if clean != head.uri.path() {
            let mut parts = std::mem::take(&mut head.uri).into_parts();
            parts.path_and_query = location.parse().ok();
            head.uri = Uri::from_parts(parts).unwrap_or_default();
        }
        return None;
    }
    let mut response = Response::new(Body::Empty);
    if head.method == Method::GET {
        let href = location.replace('&', "&amp;").replace('\'', "&#39;");
        let text = format!("<a href=\"{href}\">Temporary Redirect</a>.\n\n");
        response = page(HeaderValue::from_static("text/html; charset=utf-8"), text);
    }
    *response.status_mut() = StatusCode::TEMPORARY_REDIRECT;
    response.headers_mut().insert(LOCATION, HeaderValue::from_bytes(location.as_bytes()).ok()?);
    Some(response)
}

/// Answers a request for health or metrics before the node exists, like a member without a leader and data.
pub fn before_start(mut head: Parts, server_version: &str) -> Response<Body> {
    if let Some(moved) = clean_path(&mut head) {
        return moved;
    }
    let query = Query::parse(head.uri.query().unwrap_or_default());
    match head.uri.path() {
        "/health" => get_only(&head).unwrap_or_else(|| health_page(health::before_start(query.serializable()))),
        "/metrics" => Encoding::accepted(&head.headers).page(METRICS, metrics::before_start(server_version)),
        path => match find_probe(path) {
            None => not_found(),
            Some((probe, check)) => get_only(&head)
                .unwrap_or_else(|| probe_page(health::probe_before_start(probe, check, &query.set("exclude")), &query)),
        },
    }
}

async fn health_and_metrics(local: &Arc<Local>, head: &Parts) -> Option<Response<Body>> {
    let query = Query::parse(head.uri.query().unwrap_or_default());
    Some(match head.uri.path() {
        "/health" => match get_only(head) {
            Some(refused) => refused,
            None => health_page(health::health(local, &query.set("exclude"), query.serializable()).await),
        },
        "/metrics" => metrics_page(local, Encoding::accepted(&head.headers)).await,
        path => {
            let (probe, check) = find_probe(path)?;
            match get_only(head) {
                Some(refused) => refused,
                None => probe_page(health::probe(local, probe, check, &query.set("exclude")).await, &query),
            }
        }
    })
}

fn find_probe(path: &str) -> Option<(Probe, Option<Check>)> {
    let path = path.strip_prefix('/')?;
    let (name, check) = match path.split_once('/') {
        Some((name, check)) => (name, Some(check)),
        None => (path, None),
    };
    let probe = Probe::ALL.into_iter().find(|probe| probe.name() == name)?;
    let check = match check {
        None => None,
        Some(wanted) => Some(*probe.checks().iter().find(|check| check.name() == wanted)?),
    };
    Some((probe, check))
}

fn health_page(failure: Option<HealthFailure>) -> Response<Body> {
    match failure {
        None => page(TEXT, "{\"health\":\"true\",\"reason\":\"\"}"),
        Some(failure) => {
            let detail = failure.detail.map(|detail| format!(",\"detail\":{}", json!(detail))).unwrap_or_default();
            let body = format!("{{\"health\":\"false\",\"reason\":{}{detail}}}", json!(failure.reason));
            error(StatusCode::SERVICE_UNAVAILABLE, &body)
        }
    }
}

fn probe_page(report: Report, query: &Query) -> Response<Body> {
    if !report.healthy {
        return error(StatusCode::SERVICE_UNAVAILABLE, &report.lines);
    }
    let text = if query.first("verbose").is_some() { report.lines + "ok\n" } else { "ok\n".into() };
    let mut response = page(TEXT, text);
    response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

async fn metrics_page(local: &Arc<Local>, encoding: Encoding) -> Response<Body> {
    let server = local.server.clone();
    // Reading /proc, summing counters and compressing take a while, so no thread that serves requests or probes does it.
    // A job outlives a cancelled request, so requests wait here, where cancelling them leaves nothing behind.
    static RENDERING: tokio::sync::Semaphore = tokio::sync::Semaphore::const_new(2);
    let permit = RENDERING.acquire().await;
    let render = move || {
        let _permit = permit;
        encoding.page(METRICS, metrics::render(&server))
    };
    match dolmen_net::spawn_blocking(render).await {
        Ok(response) => response,
        Err(_) => error(StatusCode::SERVICE_UNAVAILABLE, &status::STOPPED.message),
    }
}

/// A profile, if profiling is enabled.
async fn debug_page(local: &Local, head: &Parts) -> Option<Response<Body>> {
    let pages = local.server.debug_pages.as_ref()?;
    let name = head.uri.path().strip_prefix("/debug/pprof/")?.to_owned();
    let DebugPage { status, content_type, body } = pages(name, head.uri.query().unwrap_or_default().to_owned()).await?;
    let mut response = page(HeaderValue::from_static(content_type), body);
    *response.status_mut() = status;
    Some(response)
}

fn other_pages(local: &Local, head: &Parts) -> Response<Body> {
    match head.uri.path() {
        "/version" => get_only(head).unwrap_or_else(|| page(JSON, version_json(local))),
        "/debug/vars" => get_only(head)
            .unwrap_or_else(|| page(HeaderValue::from_static("application/json; charset=utf-8"), debug_vars(local))),
        _ => not_found(),
    }
}

/// The path of a request in the JSON gateway, whether or not the method exists.
fn gateway_route<'a>(local: &Local, path: &'a str) -> Option<Cow<'a, str>> {
    if !local.config().enable_gateway {
        return None;
    }
    if path.starts_with("/v3/") {
        return Some(path.into());
    }
    path.strip_prefix("/v3beta/").map(|rest| format!("/v3/{rest}").into())
}

/// The gateway does not identify callers by certificate; like etcd, it refuses clients that could rely on it.
fn check_name(local: &Local, transport: &Transport) -> Option<Response<Body>> {
    let named = transport.common_name.as_ref().is_some_and(|name| !name.is_empty());
    let text = "CommonName of client sending a request against gateway will be ignored and not used as expected";
    let counts = named && local.config().client_cert_auth && local.node().auth().is_enabled();
    counts.then(|| error(StatusCode::BAD_REQUEST, text))
}

/// The body of `/version`, here and on the peer port.
pub fn version_json(local: &Local) -> String {
    let members = local.node().members();
    format!(
        "{{\"etcdserver\":{},\"etcdcluster\":{},\"storage\":{}}}",
        json!(local.config().server_version),
        json!(members.cluster_version.as_deref().unwrap_or("not_decided")),
        json!(members.storage_version.as_deref().unwrap_or("unknown")),
    )
}

fn debug_vars(local: &Local) -> String {
    let status = local.node().status();
    let role = if status.is_leader() {
        "StateLeader"
    } else if status.is_learner {
        "StateLearner"
    } else {
        "StateFollower"
    };
    let raft = json!({
        "id": status.member_id.to_string(),
        "term": status.term,
        "commit": status.committed,
        "lead": dolmen_types::hex_id(status.leader.map_or(0, MemberId::get)),
        "raftState": role,
        "applied": status.applied,
    });
    let fds = metrics::fd_limit();
    format!(
        "{{\n\"cmdline\": {},\n\"file_descriptor_limit\": {},\n\"memstats\": {},\n\"raft.status\": {}\n}}\n",
        json!(local.config().command_line),
        fds,
        json!({ "Sys": metrics::resident_bytes() }),
        raft
    )
}

/// etcd's check against DNS rebinding: a plain request must name a host that is expected here.
fn check_host(local: &Local, head: &Parts) -> Option<Response<Body>> {
    let allowed = &local.config().host_whitelist;
    let host = head.headers.get(HOST).and_then(|host| host.to_str().ok());
    let host = host.or_else(|| head.uri.authority().map(|authority| authority.as_str())).unwrap_or_default();
    let host = strip_port(host);
    if allowed.is_empty() || allowed.contains("*") || allowed.contains(host) {
        return None;
    }
    let text = format!(
        "\netcd received your request, but the Host header was unrecognized.\n\n\
         To fix this, choose one of the following options:\n\
         - Enable TLS, then any HTTPS request will be allowed.\n\
         - Add the hostname you want to use to the whitelist in settings.\n  - e.g. etcd --host-whitelist {host:?}\n\n\
         This requirement has been added to help prevent \"DNS Rebinding\" attacks (CVE-2018-5702).\n"
    );
    Some(error(StatusCode::MISDIRECTED_REQUEST, &text))
}

/// With an empty `--cors`, refuses requests of web pages. Omitting the CORS headers is not enough: a page could still
/// send writes.
fn check_origin(local: &Local, headers: &HeaderMap) -> Option<Response<Body>> {
    let origin = headers.get(ORIGIN).filter(|_| local.config().cors.is_empty())?;
    // Some WebSocket libraries send the server's own address as the origin.
    let host = origin.to_str().ok().and_then(|origin| origin.split_once("://")).map(|(_, host)| host.as_bytes());
    let is_own = host.is_some() && host == headers.get(HOST).map(HeaderValue::as_bytes);
    (!is_own).then(|| error(StatusCode::FORBIDDEN, "requests from web pages are refused: see --cors"))
}

fn strip_port(host: &str) -> &str {
    match host.rsplit_once(':') {
        // An IPv6 address in brackets may have no port.
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => {
            name.trim_start_matches('[').trim_end_matches(']')
        }
        _ => host.trim_start_matches('[').trim_end_matches(']'),
    }
}

fn add_cors(local: &Local, request: &HeaderMap, response: &mut HeaderMap) {
    let allowed = &local.config().cors;
    let origin = if allowed.contains("*") {
        HeaderValue::from_static("*")
    } else {
        match request.get(ORIGIN) {
            Some(origin) if origin.to_str().is_ok_and(|origin| allowed.contains(origin)) => origin.clone(),
            _ => return,
        }
    };
    let put = |headers: &mut HeaderMap, name: &'static str, value| {
        headers.insert(HeaderName::from_static(name), value);
    };
    put(response, "access-control-allow-methods", HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE"));
    put(response, "access-control-allow-origin", origin);
    put(response, "access-control-allow-headers", HeaderValue::from_static("accept, content-type, authorization"));
}

fn get_only(head: &Parts) -> Option<Response<Body>> {
    (head.method != Method::GET).then(|| method_not_allowed("GET"))
}

fn method_not_allowed(allowed: &'static str) -> Response<Body> {
    let mut response = error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
    response.headers_mut().insert(ALLOW, HeaderValue::from_static(allowed));
    response
}

fn not_found() -> Response<Body> {
    error(StatusCode::NOT_FOUND, "404 page not found")
}

/// A parsed query string, in order.
struct Query(Vec<(String, String)>);

impl Query {
    fn parse(text: &str) -> Self {
        Self(form_urlencoded::parse(text.as_bytes()).into_owned().collect())
    }

    fn first(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    /// Whether `/health` should only check this member.
    fn serializable(&self) -> bool {
        self.first("serializable") == Some("true")
    }

    fn set(&self, name: &str) -> BTreeSet<String> {
        self.0.iter().filter(|(known, value)| known == name && !value.is_empty()).map(|(_, v)| v.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probes_have_exactly_etcds_paths() {
        assert_eq!(find_probe("/livez"), Some((Probe::Livez, None)));
        assert_eq!(find_probe("/readyz/linearizable_read"), Some((Probe::Readyz, Some(Check::LinearizableRead))));
        assert_eq!(find_probe("/livez/serializable_read"), Some((Probe::Livez, Some(Check::SerializableRead))));
        for path in ["/livez/linearizable_read", "/readyz/", "/readyz/x", "/healthz", "readyz", "/"] {
            assert_eq!(find_probe(path), None, "{path}");
        }
    }

    #[test]
    fn queries_are_read_as_forms() {
        let query = Query::parse("exclude=NOSPACE&exclude=a%2Bb+c&verbose&exclude=&x=%zz%4");
        assert_eq!(query.set("exclude"), BTreeSet::from(["NOSPACE".into(), "a+b c".into()]));
        assert_eq!(query.first("verbose"), Some(""));
        assert_eq!(query.first("x"), Some("%zz%4"));
        assert_eq!(query.first("none"), None);
    }

    #[test]
    fn the_port_is_stripped_from_a_host() {
        for (text, host) in [
            ("example.com:2379", "example.com"),
            ("example.com", "example.com"),
            ("[::1]:2379", "::1"),
            ("[::1]", "::1"),
            ("", ""),
        ] {
            assert_eq!(strip_port(text), host);
        }
    }
}
