//! The alerts and the dashboard as Kubernetes objects for `deploy/monitoring`, and as copies for the chart,
//! whose folder must work by itself. `cargo xtask reference` writes them.

use crate::run::{self, Result};

const ALERTS: &str = "deploy/prometheus/rules.yaml";
const PANELS: &str = "deploy/grafana/dolmen.json";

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
pub fn files() -> Result<[(&'static str, String); 4]> {
    Ok([
        ("deploy/monitoring/prometheus-rule.yaml", wrap(ALERTS, RULE, "  ")?),
        ("deploy/monitoring/dashboard.yaml", wrap(PANELS, DASHBOARD, "    ")?),
        ("deploy/helm/dolmen/files/rules.yaml", wrap(ALERTS, "", "")?),
        ("deploy/helm/dolmen/files/dashboard.json", run::read(&run::root().join(PANELS))?),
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

    #[test]
    fn each_alert_has_a_test_in_which_it_fires_and_stays_quiet() -> Result {
        let rules = run::read(&run::root().join(ALERTS))?;
        let tests = run::read(&run::root().join("xtask/testdata/alerts.yaml"))?;
        for alert in rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")) {
            let checks_both = |test: &str| {
                test.split_once(&format!("alertname=\"{alert}\"")).is_some_and(|(input, expected)| {
                    input.contains("etcd-quiet") && expected.contains("etcd-firing") && !expected.contains("etcd-quiet")
                })
            };
            assert!(tests.split("- name: ").any(checks_both), "{alert} has no such test");
        }
        Ok(())
    }
}
