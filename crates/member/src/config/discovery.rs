//! The `--discovery-*` flags.

use std::path::PathBuf;
use std::time::Duration;

use dolmen_client::Tls;
use dolmen_flags::values::Values;

/// How to look up the members.
#[derive(Clone, Debug)]
pub enum Discovery {
    /// By SRV records.
    Records {
        domain: String,
        service_name: String,
    },
    Registry(Registry),
}

/// Another etcd in which members register.
#[derive(Clone, Debug)]
pub struct Registry {
    pub token: String,
    pub endpoints: Vec<String>,
    pub dial_timeout: Duration,
    pub request_timeout: Duration,
    pub keepalive_time: Duration,
    pub keepalive_timeout: Duration,
    pub tls: Option<Tls>,
    pub user: Option<(String, String)>,
}

impl Discovery {
    /// Reads the flags; `None` when no discovery is configured.
    ///
    /// # Errors
    /// etcd's messages for contradicting flags.
    pub fn new(values: &Values) -> Result<Option<Self>, String> {
        if values.text("discovery-fallback") == "proxy" {
            tracing::warn!("--discovery-fallback=proxy has no effect: a member whose discovery fails exits");
        }
        let (domain, endpoints) = (values.text("discovery-srv"), values.text("discovery-endpoints"));
        let ways = [!values.text("initial-cluster").is_empty(), !domain.is_empty(), !endpoints.is_empty()];
        if ways.iter().filter(|way| **way).count() > 1 {
            return Err("multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \
                        \"discovery-endpoints\" or \"discovery-srv\""
                .to_owned());
        }
        if values.text("discovery-token").is_empty() != endpoints.is_empty() {
            return Err("both --discovery-token and --discovery-endpoints must be set".to_owned());
        }
        if !domain.is_empty() {
            let service_name = values.text("discovery-srv-name").to_owned();
            return Ok(Some(Self::Records { domain: domain.to_owned(), service_name }));
        }
        if endpoints.is_empty() {
            return Ok(None);
        }
        let endpoints: Vec<String> = endpoints.split(',').map(|endpoint| endpoint.trim().to_owned()).collect();
        if endpoints.iter().any(String::is_empty) {
            return Err("--discovery-endpoints must not contain empty endpoints".to_owned());
        }
        let duration = |flag: &str| Duration::from_nanos(u64::try_from(values.duration(flag)).unwrap_or(0));
        let (user, password) = (values.text("discovery-user"), values.text("discovery-password"));
        Ok(Some(Self::Registry(Registry {
            token: values.text("discovery-token").to_owned(),
            endpoints,
            dial_timeout: duration("discovery-dial-timeout"),
            request_timeout: duration("discovery-request-timeout"),
            keepalive_time: duration("discovery-keepalive-time"),
            keepalive_timeout: duration("discovery-keepalive-timeout"),
            tls: tls(values),
            user: (!user.is_empty() && !password.is_empty()).then(|| (user.to_owned(), password.to_owned())),
        })))
    }
}

fn tls(values: &Values) -> Option<Tls> {
    let path = |flag: &str| Some(values.text(flag)).filter(|text| !text.is_empty()).map(PathBuf::from);
    let tls = Tls {
        ca_file: path("discovery-cacert"),
        cert_file: path("discovery-cert"),
        key_file: path("discovery-key"),
        server_name: None,
        skip_verify: values.boolean("discovery-insecure-skip-tls-verify"),
    };
    let asked = tls.skip_verify || tls.ca_file.is_some() || tls.cert_file.is_some() || tls.key_file.is_some();
    (asked || !values.boolean("discovery-insecure-transport")).then_some(tls)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_that_contradict_each_other_are_named() {
        let new = |arguments: &[&str]| {
            let values = Values::of_arguments(arguments.iter().map(ToString::to_string)).expect("parses");
            Discovery::new(&values)
        };
        assert!(matches!(new(&[]), Ok(None)));
        assert!(matches!(new(&["--discovery-srv=a.test"]), Ok(Some(Discovery::Records { .. }))));
        let registry = ["--discovery-token=t", "--discovery-endpoints=http://a:1,http://b:1"];
        assert!(matches!(new(&registry), Ok(Some(Discovery::Registry(found))) if found.endpoints.len() == 2));
        let both = new(&["--discovery-srv=a.test", "--initial-cluster=a=http://a:1"]).expect_err("refused");
        assert!(both.starts_with("multiple discovery or bootstrap flags are set."), "{both}");
        let half = new(&registry[..1]).expect_err("refused");
        assert_eq!(half, "both --discovery-token and --discovery-endpoints must be set");
        let empty = new(&["--discovery-token=t", "--discovery-endpoints=http://a:1,,"]).expect_err("refused");
        assert_eq!(empty, "--discovery-endpoints must not contain empty endpoints");
    }
}
