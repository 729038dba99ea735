//! `backup now`: asks a member to create a base backup; with a label, one in each of its repositories.

use dolmen_cli::json::Object;
use dolmen_cli::redact::without_keys;
use dolmen_cli::{Call, Failure, humanize, note};
use dolmen_client::{Client, Error};
use dolmen_proto::dolmen::v1::{BackupBase, BackupNowRequest, BackupNowResponse, BackupStatusRequest};
use tokio::task::JoinSet;

use super::{line, object, refused, show};
use crate::connect::{self, Limit, Link};

/// A base backup that was just created.
struct NewBase {
    base: BackupBase,
    new_bytes: i64,
}

impl NewBase {
    async fn request(member: Client, repository: String, label: String) -> Result<Self, Error> {
        let BackupNowResponse { base, new_bytes, .. } =
            member.backup_now(BackupNowRequest { repository, label }).await?;
        Ok(Self { base: base.unwrap_or_default(), new_bytes })
    }

    fn text(&self) -> String {
        format!("{}{} written\n", line(&self.base), humanize::bytes(self.new_bytes.unsigned_abs()))
    }

    fn object(&self) -> Object {
        object(&self.base).int("new_bytes", self.new_bytes)
    }
}

/// The result in one repository.
struct Outcome {
    repository: String,
    made: Result<NewBase, Error>,
}

impl Outcome {
    fn object(&self) -> String {
        let (base, error) = match &self.made {
            Ok(made) => (made.object().end(), String::new()),
            Err(error) => ("null".to_owned(), error.message().to_string()),
        };
        Object::new().text("repository", &self.repository).raw("base", &base).text("error", &error).end()
    }
}

pub fn run(call: &Call) -> Result<(), Failure> {
    let (repository, label) = (call.text("repo"), call.text("label"));
    connect::run(call, Limit::IfGiven, async |link| {
        if repository.is_empty() && !label.is_empty() {
            // Scripts for 0.2.0, which had only etcdctl's command, expect success if the first repository works.
            let needs_all = !call.is_old_spelling();
            return report(&link, &make_in_each(&link, label).await?, needs_all);
        }
        let made = NewBase::request(link.client.clone(), repository.to_owned(), label.to_owned()).await;
        let made = made.map_err(|error| refused(&error))?;
        show(&link, || made.text(), || made.object())
    })
}

/// Makes one call per repository. A single call for all would report only the first base backup, and after a failure
/// would not report those that succeeded.
async fn make_in_each(link: &Link, label: &str) -> Result<Vec<Outcome>, Failure> {
    let (member, urls) = repositories(link).await?;
    let start = |url: &String| {
        // A proxy may pass the call to another member, whose only repository may have another name.
        let repository = if urls.len() == 1 { String::new() } else { url.clone() };
        tokio::spawn(NewBase::request(member.clone(), repository, label.to_owned()))
    };
    let calls: Vec<_> = urls.iter().map(start).collect();
    let mut outcomes = Vec::new();
    for (url, call) in urls.iter().zip(calls) {
        outcomes.push(Outcome { repository: without_keys(url), made: call.await.map_err(Failure::error)? });
    }
    Ok(outcomes)
}

/// Returns the first member that reports its repositories, and their URLs. Other members may use different
/// repositories.
async fn repositories(link: &Link) -> Result<(Client, Vec<String>), Failure> {
    let mut calls = JoinSet::new();
    for endpoint in &link.options.endpoints {
        let member = link.client.at(endpoint);
        calls.spawn(async move { (member.backup_status(BackupStatusRequest {}).await, member) });
    }
    let mut failure = None;
    while let Some(answer) = calls.join_next().await {
        match answer.map_err(Failure::error)? {
            (Ok(status), member) => return Ok((member, status.repositories.into_iter().map(|one| one.url).collect())),
            (Err(error), _) => failure = failure.or_else(|| Some(refused(&error))),
        }
    }
    Err(failure.unwrap_or_else(|| Failure::bad_connection("no endpoint is given")))
}

/// Fails if the first repository has no new base backup, or with `needs_all` if any has none.
fn report(link: &Link, outcomes: &[Outcome], needs_all: bool) -> Result<(), Failure> {
    let first = match outcomes {
        [] => return Err(Failure::error("the member reports no backup repository")),
        [Outcome { made: Err(error), .. }] => return Err(refused(error)),
        [first, ..] => &first.made,
    };
    let mut errors = Vec::new();
    for Outcome { repository, made } in outcomes {
        match made {
            Ok(_) if outcomes.len() == 1 => {}
            Ok(made) => note(format!("{repository} keeps {} until it is released there", made.base.id)),
            Err(error) => errors.push(format!("{repository}: {}", error.message())),
        }
    }
    let problem = format!(
        "no backup was made in {} of {} repositories; repeat the command with --repo for each of these: {}",
        errors.len(),
        outcomes.len(),
        errors.join("; ")
    );
    let first = match first {
        Ok(first) if errors.is_empty() || !needs_all => first,
        _ => return Err(Failure::error(problem)),
    };
    if !errors.is_empty() {
        note(format!("warning: {problem}"));
    }
    show(link, || first.text(), || first.object().list("repositories", outcomes.iter().map(Outcome::object)))
}
