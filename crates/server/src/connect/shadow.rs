//! Sends the commands that need history, backups or the report to a shadow of their cluster on this machine.

use std::io::ErrorKind;

use dolmen_admin::cluster::view::Finder;
use dolmen_cli::{Call, Failure, escape, note, shell};
use dolmen_client::{Client, Code, Error, pb};
use dolmen_ctl::connect::{Options, Secure};
use dolmen_host::Cluster;
use dolmen_host::address::is_same;
use dolmen_host::shadow_record::{self, Found, Record};

use super::Choice;
use super::local::{is_default_unused, names_endpoints};

const MAX_VERSION_BYTES: usize = 4096;

/// What a command needs of a shadow.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Need {
    /// The shadow's history, which must be up to date.
    History,
    /// The shadow's backups or report. It may lag behind etcd, because their output shows that.
    State,
}

fn need(call: &Call) -> Option<Need> {
    match call.command_path().strip_prefix("dolmen ")?.split(' ').collect::<Vec<_>>()[..] {
        _ if call.changed("from") || call.changed("listen") => None,
        ["undo" | "rewind" | "history" | "console"] | ["history", "status"] | ["restore", "points"] => {
            Some(Need::History)
        }
        ["backup", _] | ["shadow", "report"] => Some(Need::State),
        _ => None,
    }
}

/// The shadow that `call` should use, or else `choice`. Prints the choice, and names unused shadows.
///
/// # Errors
/// Several shadows could be used (exit code 2).
pub(super) async fn choose(call: &Call, choice: Choice) -> Result<Choice, Failure> {
    let Some(need) = need(call) else { return Ok(choice) };
    let shadows = shadow_record::find();
    if shadows.is_empty() {
        return Ok(choice);
    }
    if names_endpoints(call) {
        return Ok(with_given_endpoints(&shadows, need, choice).await);
    }
    let target = Target::ask(&choice).await?;
    if target.is_dolmen && call.command().name() != "report" {
        for shadow in shadows.iter().filter(|shadow| target.check(&shadow.record).is_ok()) {
            note_unused(
                &shadow.record,
                "the cluster runs Dolmen. Stop the shadow before the members use its repository",
            );
        }
        return Ok(choice);
    }
    let mut usable = Vec::new();
    for shadow in &shadows {
        let checked = async {
            target.check(&shadow.record)?;
            if target.cluster_id.is_some() && follows_twin(&shadow.record, &target.urls, &choice.options).await {
                return Err("that is another cluster with the same IDs".to_owned());
            }
            if shadow.record.is_learner && need == Need::History && target.advertises_downgrade {
                // The socket replaces the endpoints, so the client would no longer know that those have TLS.
                return Err("the login would be sent without TLS to the members that a learner lists".to_owned());
            }
            let at_shadow = options_for(shadow, need, &choice.options).await?;
            if need == Need::History {
                check_history(&shadow.record, &at_shadow).await?;
            }
            Ok::<_, String>(at_shadow)
        };
        match checked.await {
            Ok(at_shadow) => usable.push((&shadow.record, at_shadow)),
            Err(why) => note_unused(&shadow.record, &why),
        }
    }
    if usable.len() > 1 {
        let failure = Failure::bad_connection("this machine has several shadows; choose one with --endpoints");
        let choices = usable.iter().map(|(record, _)| format!("for {}: {}", describe(record), flag(record)));
        return Err(choices.fold(failure, Failure::hint));
    }
    let Some((record, at_shadow)) = usable.pop() else { return Ok(choice) };
    if target.is_absent && ["apply", "continue"].iter().any(|flag| call.changed(flag)) {
        // Do not write through the shadow unasked: the intended target may be a server on the default port that is
        // restarting.
        let failure = Failure::bad_connection("no cluster was found on this machine, and none was named");
        return Err(failure.hint(format!("to write through {}, add {}", describe(record), flag(record))));
    }
    let etcd = (!target.is_absent).then(|| Box::new(choice.options));
    Ok(use_shadow(record, Options { etcd, ..at_shadow }, choice.local))
}

/// Endpoints that the user gave are kept. The exception is a shadow that cannot be reached with the given TLS flags:
/// its Unix socket is used instead.
async fn with_given_endpoints(shadows: &[Found], need: Need, choice: Choice) -> Choice {
    let options = &choice.options;
    for shadow @ Found { record, .. } in shadows {
        if let [endpoint] = &options.endpoints[..]
            && is_same(endpoint, &record.url)
            && record.is_tls
            && !accepts(endpoint, options).await
        {
            match options_for(shadow, need, options).await {
                Ok(at_shadow) => return use_shadow(record, at_shadow, None),
                Err(why) => note_unused(record, &why),
            }
        } else if follows_any(record, &options.endpoints) {
            note_unused(record, "etcd's endpoints were given; name the shadow instead to use it");
        }
    }
    choice
}

/// Whether a connection succeeds. Sends no password or token.
async fn accepts(endpoint: &str, options: &Options) -> bool {
    let Ok(Some(tls)) = options.secure.tls() else { return false };
    let page = dolmen_client::get_page(endpoint, Some(&tls), "/version", MAX_VERSION_BYTES);
    tokio::time::timeout(options.command_timeout, page).await.is_ok_and(|page| page.is_ok())
}

/// The cluster that the command would reach without a shadow.
#[derive(Default)]
struct Target {
    /// No cluster was found on this machine, so a shadow of any cluster is acceptable.
    is_absent: bool,
    /// The cluster runs Dolmen, and so has its own history and backups.
    is_dolmen: bool,
    /// `None` if the cluster does not answer.
    cluster_id: Option<u64>,
    urls: Vec<String>,
    /// A member advertises a URL from which the login is withheld.
    advertises_downgrade: bool,
}

impl Target {
    async fn ask(Choice { options, local, .. }: &Choice) -> Result<Self, Failure> {
        if local.is_none() && is_default_unused().await {
            return Ok(Self { is_absent: true, ..Self::default() });
        }
        let urls = local.as_ref().map_or_else(|| options.endpoints.clone(), Cluster::urls);
        let mut target = Self { urls, ..Self::default() };
        let client = client(options)?.with_timeout(Some(options.dial_timeout));
        let (list, coverage) = tokio::join!(client.member_list(false), client.history_coverage());
        if let Ok(pb::MemberListResponse { header, members }) = list {
            target.cluster_id = header.map(|header| header.cluster_id);
            let config = options.config()?;
            target.advertises_downgrade =
                members.iter().flat_map(|member| &member.client_ur_ls).any(|url| config.withholds_login(url));
            target.urls.extend(members.into_iter().flat_map(|member| member.client_ur_ls));
            target.is_dolmen = coverage.is_ok();
        }
        Ok(target)
    }

    /// Checks that the shadow follows this cluster. The cluster ID is not enough: it is the same for all clusters with
    /// etcd's default flags.
    fn check(&self, record: &Record) -> Result<(), String> {
        if self.cluster_id.is_some_and(|id| id != record.cluster_id) {
            Err("that is another cluster".into())
        } else if self.is_absent || follows_any(record, &self.urls) {
            Ok(())
        } else {
            Err(format!("the cluster that it follows is not known to be this cluster. If it is, add {}", flag(record)))
        }
    }
}

fn follows_any(record: &Record, urls: &[String]) -> bool {
    record.endpoints.iter().any(|endpoint| urls.iter().any(|url| is_same(endpoint, url)))
}

/// Whether the shadow only seems to follow the cluster: it follows one of its `urls`, but another cluster answers there.
async fn follows_twin(record: &Record, urls: &[String], options: &Options) -> bool {
    let hint = urls.iter().find(|url| follows_any(record, std::slice::from_ref(url)));
    match (hint, client(options)) {
        (Some(url), Ok(client)) if !follows_any(record, &options.endpoints) => {
            Finder::new(client, options.command_timeout).leads_to_twin(url).await
        }
        _ => false,
    }
}

fn client(options: &Options) -> Result<Client, Failure> {
    let client = Client::connect_lazily(options.config()?).map_err(Failure::bad_connection)?;
    Ok(client.with_timeout(Some(options.command_timeout)))
}

/// The caller's options for a shadow's socket, or why that cannot be used.
async fn options_for(shadow: &Found, need: Need, options: &Options) -> Result<Options, String> {
    let record = &shadow.record;
    if record.is_learner && record.is_tls && need == Need::History {
        // These commands also ask the members that a learner lists, and must verify their certificates.
        return Err(format!("a learner with TLS needs {}, --cacert, --cert and --key", flag(record)));
    }
    let endpoint = shadow.verified_endpoint().await.map_err(|error| match error.kind() {
        ErrorKind::PermissionDenied => "only root and the shadow's user can verify its socket; try as root".to_owned(),
        _ => format!("cannot connect to its socket: {error}"),
    })?;
    let mut secure = Secure { insecure_transport: true, ..Secure::default() };
    if record.is_tls {
        // The socket's owner identifies the server. TLS only carries the client's certificate.
        secure.insecure_skip_verify = true;
        let Secure { cert, key, .. } = options.secure.clone();
        (secure.cert, secure.key) =
            if cert.is_empty() { (record.cert.clone(), record.key.clone()) } else { (cert, key) };
    }
    Ok(Options { endpoints: vec![endpoint], secure, ..options.clone() })
}

/// Checks that the shadow has etcd's current revision, and that no comparison with etcd has found a difference.
async fn check_history(record: &Record, options: &Options) -> Result<(), String> {
    let shadow = client(options).map_err(|failure| failure.text().unwrap_or_default().to_owned())?;
    let advice = format!("See `dolmen shadow report`, or add {} to use it anyway", flag(record));
    // A denied read still shows that the shadow is up to date, because permissions are checked last. The command itself
    // reports a failed login.
    let is_refusal = |error: &Error| matches!(error.code(), Code::PermissionDenied | Code::InvalidArgument);
    if let Some(error) = shadow.get("\0").await.err().filter(|error| !is_refusal(error)) {
        let cause = error.connection().map_or("the shadow does not answer, or it is behind etcd", |cause| &cause.text);
        return Err(format!("{cause}. {advice}"));
    }
    match shadow.inspect_describe().await.ok().and_then(|it| it.shadow) {
        Some(report) if !report.differences.is_empty() => {
            Err(format!("the shadow's data has differed from etcd. {advice}"))
        }
        _ => Ok(()),
    }
}

fn describe(record: &Record) -> String {
    escape::line(format!("the shadow at {}, which follows {}", record.url, record.endpoints.join(",")))
}

fn flag(record: &Record) -> String {
    format!("--endpoints={}", shell::quote(&record.url))
}

fn note_unused(record: &Record, why: &str) {
    note(format!("Not using {}: {why}", describe(record)));
}

/// Says that a shadow is used. `local`: the cluster on this machine that `options.etcd` leads to.
fn use_shadow(record: &Record, options: Options, local: Option<Cluster>) -> Choice {
    note(format!("Using {}", describe(record)));
    let shadow_flags = match record.is_tls {
        true => vec![
            ("endpoints", options.endpoints.join(",")),
            ("insecure-skip-tls-verify", "true".to_owned()),
            ("cert", options.secure.cert.clone()),
            ("key", options.secure.key.clone()),
        ],
        false => vec![("endpoints", record.url.clone())],
    };
    Choice { options, local, shadow_flags }
}
