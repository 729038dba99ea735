//! `backup timeline` and `backup release`: choose which backups `latest` selects, and which may be deleted.

use dolmen_backup::command_line::refused;
use dolmen_backup::{Site, Standing, Timeline, rfc3339};
use dolmen_cli::json::{self, Object};
use dolmen_cli::plan::{self, PLAN};
use dolmen_cli::shell::Suggestion;
use dolmen_cli::{Args, Call, Command, Failure, Flag, escape, note, print, table};
use dolmen_utl::printer::Format;

use super::repository::{IDENTITY, REPO, open_site, outcome, print_pruning, unsupported};

/// `backup timeline`
pub static TIMELINE: Command = Command {
    usage: "timeline <subcommand>",
    aliases: &["timelines"],
    short: "List, choose and remove the timelines in a repository",
    long: "List, choose and remove the timelines in a repository.\n\n\
           Every bootstrap, restore and rescue of a cluster begins a timeline, which has backups of its own.\n",
    commands: &[&LIST, &CHOOSE, &REMOVE],
    ..Command::NEW
};

static LIST: Command = Command {
    usage: "list",
    aliases: &["ls"],
    short: "List the timelines, oldest first, and show which one 'latest' selects",
    flags: &[REPO, IDENTITY],
    args: Args::None,
    run: Some(list),
    ..Command::NEW
};

static CHOOSE: Command = Command {
    usage: "choose <timeline>",
    short: "Make 'latest' select this timeline from now on; nothing is deleted",
    flags: &[REPO, IDENTITY],
    args: Args::Exactly(1),
    run: Some(choose),
    ..Command::NEW
};

static REMOVE: Command = Command {
    usage: "remove <timeline>",
    aliases: &["rm"],
    short: "List the backups of a timeline; delete them with --apply",
    flags: &[REPO, IDENTITY, PLAN, Flag::boolean("apply", "Delete the backups")],
    args: Args::Exactly(1),
    run: Some(remove),
    ..Command::NEW
};

/// `backup release`
pub static RELEASE: Command = Command {
    usage: "release <base or label>",
    short: "Let the retention rules remove a labelled base backup",
    flags: &[REPO, IDENTITY],
    args: Args::Exactly(1),
    run: Some(release),
    ..Command::NEW
};

fn list(call: &Call) -> Result<(), Failure> {
    let format = Format::of(call)?;
    let site = open_site(call)?;
    match format {
        Format::Json => print(Object::new().raw("timelines", &objects(&site)).end() + "\n"),
        Format::Simple | Format::Table => {
            let headings = ["timeline", "state", "origin", "began", "parent", "fork", "last write", "revision", "keys"];
            let rows: Vec<_> = site.timelines().iter().map(|timeline| row(&site, timeline)).collect();
            print(table::draw(&headings, &rows));
        }
        Format::Fields | Format::Protobuf => return Err(unsupported()),
    }
    warn_of_conflict(&site);
    outcome(&site.findings())
}

/// Warns if `latest` is ambiguous.
pub fn warn_of_conflict(site: &Site) {
    if site.timelines().iter().any(|timeline| timeline.standing == Standing::Disputed) {
        note(format!("warning: latest could mean several timelines; choose one with `{}`", site.choose_command("ID")));
    }
}

fn row(site: &Site, timeline: &Timeline) -> Vec<String> {
    let has_backups = timeline.standing != Standing::Removed;
    let written = |text: String| if has_backups { text } else { String::new() };
    vec![
        timeline.id.clone(),
        timeline.standing.name().to_owned(),
        timeline.origin.name().to_owned(),
        rfc3339(timeline.began_ms),
        site.parent_id(timeline).unwrap_or_default().to_owned(),
        timeline.fork().map(|fork| fork.to_string()).unwrap_or_default(),
        written(rfc3339(timeline.last_ms)),
        written(timeline.last_revision.to_string()),
        written(site.keys_of(timeline).map_or("unknown".into(), |keys| keys.to_string())),
    ]
}

/// The timelines as a JSON list.
fn objects(site: &Site) -> String {
    let or_null = |number: Option<String>| number.unwrap_or_else(|| "null".into());
    json::list(site.timelines().iter().map(|timeline| {
        Object::new()
            .text("id", &timeline.id)
            .text("state", timeline.standing.name())
            .text("origin", timeline.origin.name())
            .text("clusterID", &timeline.cluster_id)
            .text("repository", site.repository_of(timeline).url())
            .text("began", &rfc3339(timeline.began_ms))
            .text("parent", site.parent_id(timeline).unwrap_or_default())
            .raw("forkRevision", &or_null(timeline.fork().map(|fork| fork.to_string())))
            .text("lastWrite", &rfc3339(timeline.last_ms))
            .int("lastRevision", timeline.last_revision)
            .raw("keys", &or_null(site.keys_of(timeline).map(|keys| keys.to_string())))
            .end()
    }))
}

fn choose(call: &Call) -> Result<(), Failure> {
    let (format, id) = (Format::of(call)?, &call.args()[0]);
    let mut site = open_site(call)?;
    site.choose(id).map_err(|error| refused(&error))?;
    let chosen = site.timeline(id).map_err(|error| refused(&error))?;
    match format {
        Format::Json => print(Object::new().raw("timelines", &objects(&site)).end() + "\n"),
        _ => print(escape::lines([format!("latest now means timeline {}", site.describe(chosen))])),
    }
    Ok(())
}

fn remove(call: &Call) -> Result<(), Failure> {
    plan::check(call)?;
    let (format, apply) = (Format::of(call)?, call.boolean("apply"));
    let site = open_site(call)?;
    let mut done = site.remove(&call.args()[0], apply).map_err(|error| refused(&error))?;
    let generation = site.timeline(&call.args()[0]).map_err(|error| refused(&error))?.generation;
    done.kept.retain(|base| base.generation == generation);
    print_pruning(format, &done, apply)?;
    if done.denied > 0 { Err(Failure::error("the timeline was not removed completely")) } else { Ok(()) }
}

fn release(call: &Call) -> Result<(), Failure> {
    let (site, word) = (open_site(call)?, &call.args()[0]);
    let id = site.base_id(word).map_err(|error| refused(&error))?;
    for timeline in site.timelines() {
        let (repository, Ok(base)) = (site.repository_of(timeline), timeline.catalog.base(id)) else { continue };
        if repository.labelled(std::slice::from_ref(base)).map_err(|error| refused(&error))?.contains(id) {
            repository.release(base).map_err(|error| refused(&error))?;
            print(escape::lines([format!("released {id}: the retention rules now apply to it")]));
            return Ok(());
        }
    }
    let ls = Suggestion::here("dolmen backup ls").flag("repo", call.text("repo"));
    let failure = Failure::error(format!("no labelled base backup has the id or label {word:?}"));
    Err(failure.hint(format!("`{ls}` lists the base backups; the labels of encrypted ones need --identity")))
}
