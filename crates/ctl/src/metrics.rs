//! Reads a single value from a member's metrics, with etcdctl's messages.

use dolmen_admin::metrics::{FetchError, fetch};
use dolmen_client::{Config, Tls};

use crate::connect::Secure;

/// Reads the metric `name` at `endpoint` (`host:port`, with or without a scheme).
///
/// # Errors
/// The line that etcdctl prints for the error.
pub async fn read(endpoint: &str, secure: &Secure, name: &str) -> Result<f64, String> {
    // Like etcdctl, uses TLS only if the scheme says so.
    let (url, tls) = if endpoint.starts_with("https://") {
        (endpoint.to_owned(), Some(identity(secure)?))
    } else {
        (format!("http://{}", endpoint.strip_prefix("http://").unwrap_or(endpoint)), None)
    };
    let value = match fetch(&url, &Config { tls, ..Config::new([&url]) }).await {
        Ok(metrics) => metrics.sum(name, &[]),
        Err(FetchError::Status(_)) => None,
        Err(why) => return Err(format!("fetch error: Get \"{url}/metrics\": {why}")),
    };
    value.ok_or_else(|| format!("could not find: {name}"))
}

/// The TLS settings. Like etcdctl, requires a client certificate.
fn identity(secure: &Secure) -> Result<Tls, String> {
    let failed = |why: String| format!("client certificate error: {why}");
    if secure.cert.is_empty() || secure.key.is_empty() {
        return Err(failed("open : no such file or directory".to_owned()));
    }
    secure.tls().map_err(|e| failed(e.text().unwrap_or_default().to_owned())).map(Option::unwrap_or_default)
}
