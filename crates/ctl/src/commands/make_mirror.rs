//! `make-mirror`: copies a prefix to another cluster, and then every change, until an error occurs.
//!
//! The initial copy comes first: all keys at one revision, with a put for each. Then come the changes from that
//! revision on, with one transaction per revision. Leases are not copied. With `--rev` above 1 there is no initial
//! copy, only the changes from that revision.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dolmen_admin::hints;
use dolmen_cli::progress::Bar;
use dolmen_cli::{Call, Command, Failure, Flag, print};
use dolmen_client::{Client, Delete, Error, Put, Watch, WatchError};
use dolmen_proto::etcdserverpb as pb;
use dolmen_proto::mvccpb::Event;
use dolmen_proto::mvccpb::event::EventType;

use super::get::range;
use crate::connect::{self, Options, Secure, block_on, user};
use crate::output::Printer;
use crate::tool::UTILITY;

/// The command `make-mirror`.
pub static COMMAND: Command = Command {
    usage: "make-mirror [options] <destination>",
    short: "Copy keys to another cluster, and keep them up to date",
    group: UTILITY,
    flags: &[
        Flag::text("prefix", "", "Copy only the keys with this prefix"),
        Flag::int64("rev", "0", "Skip the initial copy, and send the changes from this revision on"),
        Flag::uint64("max-txn-ops", "128", "Maximum number of changes to send in one transaction"),
        Flag::text("dest-prefix", "", "Replace --prefix by this one in the copied keys"),
        Flag::boolean("no-dest-prefix", "Remove --prefix from the copied keys"),
        Flag::text("dest-cert", "", "Client certificate file for the destination"),
        Flag::text("dest-key", "", "Private key file of --dest-cert"),
        Flag::text("dest-cacert", "", "CA file that the destination's certificates are checked against"),
        Flag::boolean("dest-insecure-transport", "Allow a connection to the destination without TLS").default("true"),
        Flag::text("dest-user", "", "Log in to the destination as NAME or NAME:PASSWORD; asks for a missing password"),
        Flag::text("dest-password", "", "Password of --dest-user, which is then only a name"),
    ],
    run: Some(run),
    open_ended: true,
    ..Command::NEW
};

/// Number of keys per read during the initial copy.
const PAGE: i64 = 1000;
/// Interval for printing the number of mirrored changes.
const REPORT_EVERY: Duration = Duration::from_secs(30);

fn run(call: &Call) -> Result<(), Failure> {
    let [destination] = call.args() else {
        return Err(Failure::bad_args("make-mirror takes one destination argument"));
    };
    block_on(async {
        let to = destination_options(call, destination)?.connect().await?;
        let from = Options::read(call).await?.connect().await?;
        let mut mirror = Mirror::new(call, from, to)?;
        let total = mirror.total.clone();
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(REPORT_EVERY).await;
                print(format!("{}\n", total.load(Ordering::Relaxed)));
            }
        });
        // A mirror only ends with an error.
        mirror.run().await
    })
}

/// The destination has its own TLS files and user; timeouts and limits are those of the command line.
fn destination_options(call: &Call, destination: &str) -> Result<Options, Failure> {
    Ok(Options {
        endpoints: vec![destination.to_owned()],
        dial_timeout: connect::duration(call, "dial-timeout"),
        command_timeout: connect::duration(call, "command-timeout"),
        dial_timeout_given: call.changed("dial-timeout"),
        command_timeout_given: call.changed("command-timeout"),
        is_own_command: false,
        keepalive_time: connect::duration(call, "keepalive-time"),
        keepalive_timeout: connect::duration(call, "keepalive-timeout"),
        max_request_bytes: call.int("max-request-bytes"),
        max_recv_bytes: call.int("max-recv-bytes"),
        secure: Secure {
            cert: call.text("dest-cert").to_owned(),
            key: call.text("dest-key").to_owned(),
            cacert: call.text("dest-cacert").to_owned(),
            insecure_transport: call.boolean("dest-insecure-transport"),
            ..Secure::default()
        },
        auth: user(call.text("dest-user"), call.text("dest-password"), "Destination Password: ")?,
        // Not used for output.
        printer: Printer::new("simple", false)?,
        etcd: None,
    })
}

/// The prefix of keys at the destination: the same as at the source, unless another or none is requested. (etcdctl
/// drops it if `--rev` is set.)
fn destination_prefix(prefix: &[u8], given: Vec<u8>, none: bool) -> Vec<u8> {
    if none || !given.is_empty() { given } else { prefix.to_vec() }
}

struct Mirror {
    from: Client,
    to: Client,
    prefix: Vec<u8>,
    to_prefix: Vec<u8>,
    /// The last mirrored revision; 0: nothing mirrored yet.
    revision: i64,
    max_txn_ops: usize,
    /// Number of puts and deletes.
    total: Arc<AtomicU64>,
    bar: Bar,
}

impl Mirror {
    fn new(call: &Call, from: Client, to: Client) -> Result<Mirror, Failure> {
        let to_prefix = call.text_bytes("dest-prefix");
        let no_prefix = call.boolean("no-dest-prefix");
        if no_prefix && !to_prefix.is_empty() {
            return Err(Failure::bad_args(
                "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one",
            ));
        }
        let prefix = call.text_bytes("prefix");
        Ok(Mirror {
            from,
            to,
            to_prefix: destination_prefix(&prefix, to_prefix, no_prefix),
            prefix,
            revision: (call.int("rev") - 1).max(0),
            max_txn_ops: usize::try_from(call.uint("max-txn-ops")).unwrap_or(usize::MAX),
            total: Arc::new(AtomicU64::new(0)),
            bar: Bar::count("mirrored", None),
        })
    }

    async fn run(&mut self) -> Result<(), Failure> {
        if self.revision == 0 {
            self.base().await.map_err(|e| hints::failure(&e))?;
        }
        self.changes().await
    }

    /// Copies all keys at the current revision.
    async fn base(&mut self) -> Result<(), Error> {
        let probe = if self.prefix.is_empty() { Bytes::from_static(b"foo") } else { self.prefix.clone().into() };
        let now = self.from.get(probe).await?;
        self.revision = now.header.map_or(0, |header| header.revision);
        let (first, range_end) = range(self.prefix.clone(), None, true, false);
        let mut pages = self.from.get(first).range_end(range_end).limit(PAGE).revision(self.revision).pages();
        while let Some(page) = pages.next().await? {
            for kv in &page.kvs {
                self.to.put(self.renamed(&kv.key), kv.value.clone()).await?;
                self.count();
            }
        }
        Ok(())
    }

    /// Mirrors the changes after `self.revision`.
    async fn changes(&mut self) -> Result<(), Failure> {
        let (key, range_end) = range(self.prefix.clone(), None, true, false);
        let mut watcher = self.from.watch([Watch::new(key).range_end(range_end).start_revision(self.revision + 1)]);
        loop {
            let answer = watcher.answer().await.map_err(|ended| {
                let compacted = matches!(ended, WatchError::Compacted(_));
                let error = Error::from(ended);
                if compacted {
                    return hints::failure(&error);
                }
                // This is how Go's mirror reports the end of its watch.
                hints::advise(Failure::error("<nil>"), &error).hint(format!("the watch ended: {error}"))
            })?;
            self.apply(&answer.events).await.map_err(|e| hints::failure(&e))?;
        }
    }

    /// Applies the changes in a response with one transaction per revision, or several if there are too many
    /// operations.
    async fn apply(&mut self, events: &[Event]) -> Result<(), Error> {
        let mut operations = Vec::new();
        let mut last = 0;
        for event in events {
            let Some(kv) = &event.kv else { continue };
            if (last != 0 && kv.mod_revision > last) || operations.len() == self.max_txn_ops {
                self.commit(std::mem::take(&mut operations)).await?;
            }
            last = kv.mod_revision;
            let key = self.renamed(&kv.key);
            operations.push(if event.r#type == EventType::Delete as i32 {
                Delete::new(key).into()
            } else {
                Put::new(key, kv.value.clone()).into()
            });
            self.count();
        }
        if operations.is_empty() { Ok(()) } else { self.commit(operations).await }
    }

    async fn commit(&self, success: Vec<pb::RequestOp>) -> Result<(), Error> {
        self.to.txn().then(success).await.map(|_| ())
    }

    /// The name of a key at the destination.
    fn renamed(&self, key: &[u8]) -> Vec<u8> {
        renamed(key, &self.prefix, &self.to_prefix)
    }

    fn count(&self) {
        self.total.fetch_add(1, Ordering::Relaxed);
        self.bar.add(1);
    }
}

fn renamed(key: &[u8], prefix: &[u8], to: &[u8]) -> Vec<u8> {
    match key.strip_prefix(prefix) {
        Some(rest) => [to, rest].concat(),
        None => key.to_vec(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_keep_their_prefix_unless_another_or_none_is_wanted() {
        let mirrored = |given: &str, none| {
            let to = destination_prefix(b"app/", given.into(), none);
            String::from_utf8(renamed(b"app/key", b"app/", &to)).expect("text")
        };
        assert_eq!(mirrored("", false), "app/key");
        assert_eq!(mirrored("other/", false), "other/key");
        assert_eq!(mirrored("", true), "key");
    }
}
