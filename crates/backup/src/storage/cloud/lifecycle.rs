//! Reads the lifecycle rules of a bucket. S3 and Google answer `GET /bucket?lifecycle`, each with its own XML.

use http::StatusCode;
use object_store::client::{HttpClient, HttpRequest};
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::http::send_with_retries;

pub(super) type Failure = Box<dyn std::error::Error + Send + Sync>;

#[derive(Deserialize)]
struct Configuration {
    #[serde(default, rename = "Rule")]
    rules: Vec<Rule>,
}

/// The last two fields are Google's, the others S3's.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Rule {
    status: String,
    prefix: Option<String>,
    filter: Filter,
    expiration: Expiration,
    action: Action,
    condition: Condition,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Filter {
    prefix: Option<String>,
    tag: Vec<IgnoredAny>,
    and: Option<Box<Filter>>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Expiration {
    days: Option<u32>,
    date: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Action {
    delete: Vec<IgnoredAny>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Condition {
    age: Option<u32>,
    is_live: Option<bool>,
    number_of_newer_versions: u32,
    days_since_noncurrent_time: Option<u32>,
    noncurrent_time_before: Option<String>,
    matches_prefix: Vec<Prefixes>,
}

#[derive(Deserialize)]
struct Prefixes {
    #[serde(default, rename = "Prefix", alias = "$text")]
    all: Vec<String>,
}

impl Rule {
    /// The age in days at which it deletes current objects in `folder`, which is empty or ends with a slash.
    fn age_limit(&self, folder: &str) -> Option<u32> {
        let (filter, condition) = (self.filter.and.as_deref().unwrap_or(&self.filter), &self.condition);
        let of_google = condition.matches_prefix.iter().flat_map(|prefixes| &prefixes.all);
        let prefixes: Vec<&String> = self.prefix.iter().chain(&filter.prefix).chain(of_google).collect();
        let overlaps = prefixes.is_empty()
            || prefixes.iter().any(|prefix| folder.starts_with(*prefix) || prefix.starts_with(folder));
        // Once its date has passed, a rule deletes new objects as well.
        let days = self.expiration.date.is_some().then_some(0).or(self.expiration.days);
        // Backups have no tags, and objects of nearly any size.
        let s3 = days.filter(|_| self.status == "Enabled" && filter.tag.is_empty());
        let is_current = condition.is_live != Some(false)
            && condition.number_of_newer_versions == 0
            && condition.days_since_noncurrent_time.is_none()
            && condition.noncurrent_time_before.is_none();
        s3.or(condition.age.filter(|_| is_current && !self.action.delete.is_empty())).filter(|_| overlaps)
    }
}

/// Sends the request for the rules, and returns the lowest age in days at which they delete objects below `path`.
pub(super) async fn age_limit(client: &HttpClient, request: &HttpRequest, path: &str) -> Result<Option<u32>, Failure> {
    let (status, body) = send_with_retries(client, request).await?;
    let body = String::from_utf8_lossy(&body);
    match status {
        StatusCode::OK if body.contains("<LifecycleConfiguration") => parse(&body, path),
        StatusCode::NOT_FOUND if body.contains("NoSuchLifecycleConfiguration") => Ok(None),
        _ => Err(format!("the object store answered {status}, without lifecycle rules").into()),
    }
}

fn parse(xml: &str, path: &str) -> Result<Option<u32>, Failure> {
    let configuration: Configuration = quick_xml::de::from_str(xml)?;
    let folder = format!("{}/", path.trim_end_matches('/'));
    Ok(configuration.rules.iter().filter_map(|rule| rule.age_limit(folder.trim_start_matches('/'))).min())
}

#[cfg(test)]
mod tests {
    #[test]
    fn an_expiration_date_deletes_at_any_age() {
        let rule = "<Status>Enabled</Status><Expiration><Date>2030-01-01T00:00:00Z</Date></Expiration>";
        let xml = format!("<LifecycleConfiguration><Rule>{rule}</Rule></LifecycleConfiguration>");
        assert_eq!(super::parse(&xml, "etcd").expect("valid"), Some(0));
    }

    #[test]
    fn only_rules_that_delete_current_backups_count() {
        let s3 = |filter: &str| format!("<Status>Enabled</Status>{filter}<Expiration><Days>7</Days></Expiration>");
        let google = |more: &str| format!("<Action><Delete/></Action><Condition><Age>7</Age>{more}</Condition>");
        for (rule, applies) in [
            (s3("<Filter/>"), true),
            (s3("<Filter><Prefix/></Filter>"), true),
            (s3("<Prefix>et</Prefix>"), true),
            (s3("<Filter><Prefix>etcd/chunk/</Prefix></Filter>"), true),
            (s3("<Filter><Prefix>etcd2/</Prefix></Filter>"), false),
            (s3("<Filter><And><Prefix>etcd</Prefix><Tag><Key>a</Key></Tag></And></Filter>"), false),
            (s3("").replace("Enabled", "Disabled"), false),
            (s3("").replace("Expiration", "Transition"), false),
            (s3("<Filter><ObjectSizeGreaterThan>1024</ObjectSizeGreaterThan></Filter>"), true),
            (google(""), true),
            (google("<DaysSinceNoncurrentTime>3</DaysSinceNoncurrentTime>"), false),
            (google("<NoncurrentTimeBefore>2030-01-01</NoncurrentTimeBefore>"), false),
            (google("<IsLive>false</IsLive>"), false),
            (google("<MatchesPrefix><Prefix>logs/</Prefix></MatchesPrefix>"), false),
            (google("").replace("<Delete/>", "<SetStorageClass>COLDLINE</SetStorageClass>"), false),
        ] {
            let xml = format!("<LifecycleConfiguration><Rule>{rule}</Rule></LifecycleConfiguration>");
            assert_eq!(super::parse(&xml, "etcd").expect("valid"), applies.then_some(7), "{rule}");
        }
    }
}
