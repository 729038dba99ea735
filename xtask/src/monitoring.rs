//! The alerts and the dashboard as Kubernetes objects, for `deploy/monitoring`. `cargo xtask reference` writes them.

use crate::run::{self, Result};

const RULE: &str = "apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: dolmen-etcd
spec:
";

const DASHBOARD: &str = r#"apiVersion: v1
kind: ConfigMap
metadata:
  name: dolmen-etcd-dashboard
  labels:
    grafana_dashboard: "1"
data:
  dolmen.json: |
"#;

/// The path and text of each file.
pub fn files() -> Result<[(&'static str, String); 2]> {
    Ok([
        ("deploy/monitoring/prometheus-rule.yaml", wrap("deploy/prometheus/rules.yaml", RULE, "  ")?),
        ("deploy/monitoring/dashboard.yaml", wrap("deploy/grafana/dolmen.json", DASHBOARD, "    ")?),
    ])
}

/// The file `source`, indented below `head`.
fn wrap(source: &str, head: &str, indent: &str) -> Result<String> {
    let mut text = format!("# Written by `cargo xtask reference` from {source}. Edit that, not this file.\n{head}");
    for line in run::read(&run::root().join(source))?.lines() {
        text.extend([if line.is_empty() { "" } else { indent }, line, "\n"]);
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_objects_have_the_current_alerts_and_dashboard() {
        for (path, text) in files().expect("the sources") {
            assert!(run::read(&run::root().join(path)) == Ok(text), "{path}: run `cargo xtask reference`");
        }
    }
}
