//! Reads the lifecycle rules of a bucket. S3 and Google answer `GET /bucket?lifecycle`, each with its own XML.

use http::StatusCode;
use object_store::client::{HttpClient, HttpRequest};
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::Failure;
use super::http::send_with_retries;

/// What the rules of a bucket do to a repository.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Rules {
    /// The lowest age in days at which objects are deleted.
    pub(crate) age_limit: Option<u32>,
    /// The lowest age in days at which objects move to a storage class that cannot be read at once, and that class.
    pub(crate) archiving: Option<(u32, String)>,
    /// Whether, with versioning, the delete markers of the archive's segments stay for ever.
    pub(crate) keeps_delete_markers: bool,
}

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
    transition: Vec<Transition>,
    noncurrent_version_expiration: Option<IgnoredAny>,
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
    expired_object_delete_marker: bool,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Transition {
    /// 0 in a rule with a date, after which it moves objects of any age.
    days: u32,
    storage_class: String,
}

impl Transition {
    /// Whether an object in the new class must be restored before it can be read. Other stores than AWS have names such as
    /// `Archive`, `ColdArchive` and `COLD`. `GLACIER_IR` can be read at once.
    fn archives(&self) -> bool {
        let class = self.storage_class.to_uppercase();
        class == "GLACIER" || class == "COLD" || class.ends_with("ARCHIVE")
    }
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
    fn filter(&self) -> &Filter {
        self.filter.and.as_deref().unwrap_or(&self.filter)
    }

    /// Whether it has no prefix, or one that `matches`.
    fn has_prefix(&self, matches: impl Fn(&str) -> bool) -> bool {
        let of_google = self.condition.matches_prefix.iter().flat_map(|prefixes| &prefixes.all);
        let mut prefixes = self.prefix.iter().chain(&self.filter().prefix).chain(of_google).peekable();
        prefixes.peek().is_none() || prefixes.any(|prefix| matches(prefix))
    }

    /// Whether it is a rule of S3 that can apply to backups, which have no tags, and objects of nearly any size.
    fn is_active_in_s3(&self) -> bool {
        self.status == "Enabled" && self.filter().tag.is_empty()
    }

    /// The age in days at which it deletes current objects.
    fn age_limit(&self) -> Option<u32> {
        let condition = &self.condition;
        // Once its date has passed, a rule deletes new objects as well.
        let days = self.expiration.date.is_some().then_some(0).or(self.expiration.days);
        let s3 = days.filter(|_| self.is_active_in_s3());
        let is_current = condition.is_live != Some(false)
            && condition.number_of_newer_versions == 0
            && condition.days_since_noncurrent_time.is_none()
            && condition.noncurrent_time_before.is_none();
        s3.or(condition.age.filter(|_| is_current && !self.action.delete.is_empty()))
    }
}

/// Sends the request for the rules, and returns what they do to the objects below `path`.
pub(super) async fn read(client: &HttpClient, request: &HttpRequest, path: &str) -> Result<Rules, Failure> {
    let (status, body) = send_with_retries(client, request).await?;
    let body = String::from_utf8_lossy(&body);
    match status {
        StatusCode::OK if body.contains("<LifecycleConfiguration") => parse(&body, path),
        StatusCode::NOT_FOUND if body.contains("NoSuchLifecycleConfiguration") => Ok(effects(&[], path)),
        _ => Err(format!("the object store answered {status}, without lifecycle rules").into()),
    }
}

fn parse(xml: &str, path: &str) -> Result<Rules, Failure> {
    Ok(effects(&quick_xml::de::from_str::<Configuration>(xml)?.rules, path))
}

fn effects(rules: &[Rule], path: &str) -> Rules {
    let folder = format!("{}/", path.trim_end_matches('/'));
    let folder = folder.trim_start_matches('/');
    let overlaps = |prefix: &str| folder.starts_with(prefix) || prefix.starts_with(folder);
    let overlapping = || rules.iter().filter(|rule| rule.has_prefix(overlaps));
    // All of Google's storage classes can be read at once.
    let transitions = overlapping().filter(|rule| rule.is_active_in_s3()).flat_map(|rule| &rule.transition);
    let archiving = transitions.filter(|transition| transition.archives());

    let segments = format!("{folder}log/");
    let covers_segments =
        |rule: &&Rule| rule.is_active_in_s3() && rule.has_prefix(|prefix| segments.starts_with(prefix));
    let covering = || rules.iter().filter(covers_segments);
    // A marker expires only after the versions behind it. An expiration after some days removes such markers, too.
    let removes_markers = covering().any(|rule| rule.noncurrent_version_expiration.is_some())
        && covering().any(|rule| rule.expiration.expired_object_delete_marker || rule.expiration.days.is_some());
    Rules {
        age_limit: overlapping().filter_map(Rule::age_limit).min(),
        archiving: archiving.map(|transition| (transition.days, transition.storage_class.clone())).min(),
        keeps_delete_markers: !removes_markers,
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn an_expiration_date_deletes_at_any_age() {
        let rule = "<Status>Enabled</Status><Expiration><Date>2030-01-01T00:00:00Z</Date></Expiration>";
        let xml = format!("<LifecycleConfiguration><Rule>{rule}</Rule></LifecycleConfiguration>");
        assert_eq!(super::parse(&xml, "etcd").expect("valid").age_limit, Some(0));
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
            assert_eq!(super::parse(&xml, "etcd").expect("valid").age_limit, applies.then_some(7), "{rule}");
        }
    }

    /// The effects of enabled rules of S3 on the path `etcd`.
    fn effects(rules: &[&str]) -> super::Rules {
        let rules = rules.iter().map(|rule| format!("<Rule><Status>Enabled</Status>{rule}</Rule>"));
        let xml = format!("<LifecycleConfiguration>{}</LifecycleConfiguration>", rules.collect::<Vec<_>>().concat());
        super::parse(&xml, "etcd").expect("valid")
    }

    #[test]
    fn only_classes_that_cannot_be_read_at_once_count_as_archives() {
        let to = |class: &str, days: u32| {
            format!("<Transition><Days>{days}</Days><StorageClass>{class}</StorageClass></Transition>")
        };
        for (rule, expected) in [
            (to("STANDARD_IA", 30) + &to("GLACIER", 90) + &to("DEEP_ARCHIVE", 180), Some((90, "GLACIER"))),
            (to("STANDARD_IA", 30) + "<Filter/>" + &to("GLACIER", 90), Some((90, "GLACIER"))),
            (to("ColdArchive", 7), Some((7, "ColdArchive"))),
            (to("GLACIER", 7).replace("<Days>7</Days>", "<Date>2030-01-01T00:00:00Z</Date>"), Some((0, "GLACIER"))),
            (to("GLACIER_IR", 7), None),
            (to("GLACIER", 7) + "<Filter><Prefix>logs/</Prefix></Filter>", None),
            (to("GLACIER", 7) + "<Filter><Tag><Key>a</Key></Tag></Filter>", None),
            (to("GLACIER", 7).replace("Transition", "NoncurrentVersionTransition"), None),
        ] {
            assert_eq!(effects(&[&rule]).archiving, expected.map(|(days, class)| (days, class.to_owned())), "{rule}");
        }
    }

    #[test]
    fn delete_markers_stay_unless_they_and_the_versions_behind_them_expire() {
        let versions = "<NoncurrentVersionExpiration><NoncurrentDays>30</NoncurrentDays></NoncurrentVersionExpiration>";
        let markers = "<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>";
        for (rules, stay) in [
            (&[][..], true),
            (&[versions], true),
            (&[markers], true),
            (&[versions, &markers.replace("true", "false")], true),
            (&[versions, &format!("{markers}<Prefix>etcd/chunk/</Prefix>")], true),
            (&[versions, markers], false),
            (&[&format!("<Filter><Prefix>etcd/</Prefix></Filter>{versions}{markers}")], false),
            (&[versions, "<Expiration><Days>400</Days></Expiration>"], false),
        ] {
            assert_eq!(effects(rules).keeps_delete_markers, stay, "{rules:?}");
        }
    }
}
