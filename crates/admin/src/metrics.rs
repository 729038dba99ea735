//! Fetches and parses a member's Prometheus metrics.

use std::collections::BTreeMap;
use std::time::Duration;

use dolmen_client::{Config, Error, get_page};
use serde::Serialize;

use crate::cluster::view::own_page;

/// Size limit for a response. Metrics take a few hundred kilobytes.
const MAX_BYTES: usize = 16 << 20;
/// Time limit for the whole response.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);

/// Why there are no metrics.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    #[error(transparent)]
    Request(#[from] Error),
    #[error("/metrics answers with HTTP status {0}")]
    Status(u16),
    #[error("only other members answer at its URL")]
    OtherMember,
}

/// Reads `/metrics` at `endpoint`, with the TLS settings of `config` and without its password or token.
///
/// # Errors
/// No complete answer within ten seconds, or one above 16 MiB; a status other than 200.
pub async fn fetch(endpoint: &str, config: &Config) -> Result<Metrics, FetchError> {
    let page = get_page(endpoint, config.tls.as_ref(), "/metrics", MAX_BYTES);
    let page = tokio::time::timeout(FETCH_TIMEOUT, page).await.map_err(|_| Error::deadline())??;
    match page.status {
        200 => Ok(Metrics::parse(&String::from_utf8_lossy(&page.body))),
        status => Err(FetchError::Status(status)),
    }
}

/// As [`fetch`], for the member `id`, which may share `endpoint` with others.
///
/// # Errors
/// Also if only other members answer.
pub async fn fetch_own(id: u64, endpoint: &str, config: &Config) -> Result<Metrics, FetchError> {
    own_page(id, || fetch(endpoint, config), Metrics::server_id).await?.ok_or(FetchError::OtherMember)
}

/// All series of one member at one moment, by name.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Metrics(BTreeMap<String, Vec<Series>>);

/// One value of a metric.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Series {
    pub labels: BTreeMap<String, String>,
    pub value: f64,
}

impl Series {
    /// The value of a label; empty if there is none.
    pub fn label(&self, name: &str) -> &str {
        self.labels.get(name).map_or("", String::as_str)
    }

    fn has(&self, labels: &[(&str, &str)]) -> bool {
        labels.iter().all(|(name, value)| self.label(name) == *value)
    }
}

impl Metrics {
    /// Parses Prometheus' text format, skipping lines that are not samples.
    pub fn parse(text: &str) -> Metrics {
        let mut metrics = Metrics::default();
        for (name, series) in text.lines().filter(|line| !line.starts_with('#')).filter_map(sample) {
            metrics.0.entry(name.to_owned()).or_default().push(series);
        }
        metrics
    }

    /// The series of a metric.
    pub fn series<'m>(&'m self, name: &str) -> impl Iterator<Item = &'m Series> + use<'m> {
        self.0.get(name).into_iter().flatten()
    }

    /// The sum of the series that have these labels; `None` if there is none.
    pub fn sum(&self, name: &str, labels: &[(&str, &str)]) -> Option<f64> {
        self.series(name).filter(|series| series.has(labels)).map(|series| series.value).reduce(|sum, more| sum + more)
    }

    /// The id of the member that has served them.
    pub fn server_id(&self) -> Option<u64> {
        u64::from_str_radix(self.series("etcd_server_id").next()?.label("server_id"), 16).ok()
    }

    /// The prefixes and keys that have filled the member's quota and may not grow, with their bytes.
    pub fn restricted_prefixes(&self) -> Vec<(&str, i64)> {
        self.series("dolmen_quota_restricted_bytes").map(|one| (one.label("prefix"), one.value as i64)).collect()
    }

    /// The sum of the histograms that have these labels; `None` if there is none. `name` is without `_bucket`.
    pub fn histogram(&self, name: &str, labels: &[(&str, &str)]) -> Option<Histogram> {
        let mut buckets: Vec<(f64, f64)> = self
            .series(&format!("{name}_bucket"))
            .filter(|series| series.has(labels))
            .filter_map(|series| Some((series.label("le").parse().ok()?, series.value)))
            .collect();
        buckets.sort_by(|one, other| one.0.total_cmp(&other.0));
        let same_bound = buckets.chunk_by(|one, other| one.0 == other.0);
        let buckets: Vec<_> = same_bound.map(|same| (same[0].0, same.iter().map(|(_, count)| count).sum())).collect();
        (!buckets.is_empty()).then_some(Histogram { buckets })
    }
}

/// Parses `name{label="value",...} number`.
fn sample(line: &str) -> Option<(&str, Series)> {
    let (name, mut rest) = line.split_at(line.find(['{', ' '])?);
    let mut labels = BTreeMap::new();
    if let Some(mut inside) = rest.strip_prefix('{') {
        while !inside.starts_with('}') {
            let (label, quoted) = inside.split_once("=\"")?;
            let (value, after) = unquote(quoted)?;
            labels.insert(label.to_owned(), value);
            inside = after.trim_start_matches([',', ' ']);
        }
        rest = &inside[1..];
    }
    Some((name, Series { labels, value: rest.split_whitespace().next()?.parse().ok()? }))
}

/// The text up to the closing quote, and what follows that.
fn unquote(text: &str) -> Option<(String, &str)> {
    let (mut value, mut chars) = (String::new(), text.chars());
    loop {
        value.push(match chars.next()? {
            '"' => return Some((value, chars.as_str())),
            '\\' => chars.next().map(|escaped| if escaped == 'n' { '\n' } else { escaped })?,
            plain => plain,
        });
    }
}

/// A distribution of observations.
#[derive(Clone, Debug, PartialEq)]
pub struct Histogram {
    /// Ascending upper bounds, each with the number of observations up to it.
    buckets: Vec<(f64, f64)>,
}

impl Histogram {
    /// The number of observations.
    pub fn count(&self) -> f64 {
        self.buckets.last().map_or(0.0, |(_, count)| *count)
    }

    /// The observations after `earlier`; all of them if the member has restarted in between.
    pub fn since(&self, earlier: &Histogram) -> Histogram {
        let pairs = || self.buckets.iter().zip(&earlier.buckets);
        let continues = self.buckets.len() == earlier.buckets.len()
            && pairs().all(|(now, then)| now.0 == then.0 && now.1 >= then.1);
        if !continues {
            return self.clone();
        }
        Histogram { buckets: pairs().map(|(now, then)| (now.0, now.1 - then.1)).collect() }
    }

    /// Estimates a quantile from 0 to 1 as Prometheus does; `None` without observations.
    pub fn quantile(&self, q: f64) -> Option<f64> {
        let rank = q * self.count();
        let (mut lower, mut below) = (0.0, 0.0);
        for &(bound, count) in &self.buckets {
            if count >= rank && count > below {
                let share = (rank - below) / (count - below);
                return Some(if bound.is_finite() { lower + (bound - lower) * share } else { lower });
            }
            (lower, below) = (bound, count);
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn series_are_summed_by_label_and_junk_is_skipped() {
        let text = "# HELP a 1\nmemory 6.1e+07\ncalls{code=\"OK\",m=\"a\"} 2\ncalls{code=\"OK\",m=\"q\\\"} \\n\",} 3 17\n\
                    calls{code=\"Bad\"} 5\ncalls{code=\"OK 1\nx y\n{\n";
        let metrics = Metrics::parse(text);
        assert_eq!(metrics.sum("memory", &[]), Some(6.1e7));
        assert_eq!(metrics.sum("calls", &[]), Some(10.0));
        assert_eq!(metrics.sum("calls", &[("code", "OK")]), Some(5.0));
        assert_eq!(metrics.sum("calls", &[("m", "q\"} \n")]), Some(3.0));
        assert_eq!([metrics.sum("calls", &[("m", "z")]), metrics.sum("x", &[])], [None, None]);
    }

    #[test]
    fn quantiles_are_interpolated_over_the_chosen_period() {
        let of = |[a, b, all]: [u32; 3]| {
            let lines = |to| {
                format!(
                    "h_bucket{{to=\"{to}\",le=\"1\"}} {a}\nh_bucket{{to=\"{to}\",le=\"2\"}} {b}\n\
                     h_bucket{{to=\"{to}\",le=\"+Inf\"}} {all}\n"
                )
            };
            Metrics::parse(&(lines(1) + &lines(2))).histogram("h", &[]).unwrap()
        };
        let (earlier, later) = (of([10, 10, 10]), of([10, 19, 20]));
        assert_eq!((later.count(), later.quantile(0.25)), (40.0, Some(0.5)));
        assert_eq!(later.since(&earlier).quantile(0.45), Some(1.5));
        assert_eq!(later.quantile(0.99), Some(2.0), "the last finite bound");
        assert_eq!(later.since(&later).quantile(0.5), None);
        assert_eq!(earlier.since(&later), earlier, "a restart");
    }
}
