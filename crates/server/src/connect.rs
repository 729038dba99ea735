//! Chooses the cluster that a command works on: the one that its flags name, or else this machine's, or a shadow of
//! that. Old spellings use only the flags, like etcdctl; among them, `--local` stands for this machine's.

mod local;
mod shadow;

use dolmen_cli::{Call, Failure};
use dolmen_ctl::connect::Destination;
pub use dolmen_ctl::connect::{Limit, Link, Options, block_on, duration};
use dolmen_host::Cluster;

pub use self::local::{local_cluster, local_flags, member_at, require_certain};

/// The cluster that a command works on.
pub struct Choice {
    pub options: Options,
    /// The cluster on this machine, if its settings are in `options`, or in `options.etcd` behind a shadow.
    pub local: Option<Cluster>,
    /// If a shadow was chosen, the flags with which etcdctl reaches it.
    pub shadow_flags: Vec<(&'static str, String)>,
}

/// Reads the global flags and chooses the cluster. Prints on stderr what it has found.
///
/// # Errors
/// Those of [`Options::read`]. Also if there are several local clusters or shadows, or their settings cannot be read
/// (exit code 2).
pub async fn choose(call: &Call) -> Result<Choice, Failure> {
    let searches = !call.is_old_spelling();
    let mut destination = Destination::read(call).await?;
    let local = if searches { local::choose(&destination.call, &destination.endpoints).await? } else { None };
    if let Some(found) = local.as_ref().map(|cluster| cluster.connection.clone()) {
        destination.endpoints =
            found.endpoints.split(',').map(|endpoint| dolmen_cli::redact::strip_user_info(endpoint.trim())).collect();
        destination.secure.cacert = found.cacert;
        destination.secure.cert = found.cert;
        destination.secure.key = found.key;
    }
    let call = &destination.call;
    // `undo` prints its manifests itself.
    let is_yaml = call.command().name() == "undo" && call.text("write-out") == "yaml";
    let options = destination.options(if is_yaml { "simple" } else { call.text("write-out") })?;
    let choice = Choice { options, local, shadow_flags: Vec::new() };
    if searches { Box::pin(shadow::choose(call, choice)).await } else { Ok(choice) }
}

/// The options of [`choose`].
pub async fn options(call: &Call) -> Result<Options, Failure> {
    Ok(choose(call).await?.options)
}

/// Chooses the cluster, connects, and runs `work`; the main part of most commands.
pub fn run(call: &Call, limit: Limit, work: impl AsyncFnOnce(Link) -> Result<(), Failure>) -> Result<(), Failure> {
    block_on(async { work(options(call).await?.link(limit).await?).await })
}
