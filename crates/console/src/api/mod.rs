//! The API calls that the console's web pages make. Each parses its arguments, asks `dolmen_admin`, and writes the JSON
//! of `web/api.d.ts`.

mod access;
mod backups;
mod cluster;
mod edit;
mod keys;
mod live;
mod shadow;
mod space;
mod time;
mod undo;

use std::rc::Rc;

use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::mpsc;

use super::Settings;
use super::session::Session;
use super::wire::{Kind, Problem};

/// The calls that need `--write`.
pub const CHANGES: [&str; 9] =
    ["put-plan", "put", "delete", "revoke", "import-plan", "import", "undo", "backup-now", "backup-drill"];

type Outcome = Result<Value, Problem>;

/// What a call returns.
pub enum Reply {
    One(Value),
    /// A stream of results. Dropping the receiver cancels the work.
    Many(mpsc::Receiver<Outcome>),
}

impl From<Value> for Reply {
    fn from(value: Value) -> Self {
        Self::One(value)
    }
}

/// Parses the arguments of a call.
pub fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, Problem> {
    serde_json::from_slice(body).map_err(|error| Problem::new(Kind::Failed, format!("invalid request: {error}")))
}

/// Runs a call. The caller has checked [`CHANGES`].
pub async fn call(settings: &Settings, session: &Rc<Session>, name: &str, body: &[u8]) -> Result<Reply, Problem> {
    let outcome = match name {
        "cluster" => cluster::members(settings, session).await,
        "recent" => cluster::recent(session, parse(body)?).await,
        "doctor" => cluster::doctor(settings, session, parse(body)?).await,
        "children" => keys::children(settings, session, parse(body)?).await,
        "key" => keys::key(settings, session, parse(body)?).await,
        "versions" => keys::versions(settings, session, parse(body)?).await,
        "diff" => keys::diff(session, parse(body)?).await,
        "export" => keys::export(settings, session, parse(body)?).await,
        "leases" => keys::leases(session, parse(body)?).await,
        "search" => return Ok(live::search(session.clone(), parse(body)?)),
        "changes" => return Ok(live::changes(session.clone(), parse(body)?)),
        "put-plan" => edit::put_plan(session, parse(body)?).await,
        "put" => edit::put(settings, session, parse(body)?).await,
        "delete-plan" => edit::delete_plan(settings, session, parse(body)?).await,
        "delete" => edit::delete(settings, session, parse(body)?).await,
        "revoke-plan" => edit::revoke_plan(settings, session, parse(body)?).await,
        "revoke" => edit::revoke(settings, session, parse(body)?).await,
        "import-plan" => edit::import(settings, session, parse(body)?, false).await,
        "import" => edit::import(settings, session, parse(body)?, true).await,
        "moment" => time::moment(session, parse(body)?).await,
        "activity" => time::activity(session, parse(body)?).await,
        "deletions" => time::deletions(settings, session, parse(body)?).await,
        "undo-plan" => undo::plan(settings, session, parse(body)?).await,
        "undo" => undo::apply(settings, session, parse(body)?).await,
        "undo-runs" => undo::runs(session).await,
        "space" => space::members(session).await,
        "space-groups" => space::groups(session, parse(body)?).await,
        "backups" => backups::status(settings, session).await,
        "backup-list" => backups::list(session, parse(body)?).await,
        "backup-verify" => backups::verify(session, parse(body)?).await,
        "backup-now" => backups::now(session, parse(body)?).await,
        "backup-drill" => backups::drill(session, parse(body)?).await,
        "shadow" => shadow::report(session).await,
        "access" => access::directory(session).await,
        _ => Err(Problem::new(Kind::Failed, "there is no such call")),
    };
    outcome.map(Reply::One)
}
