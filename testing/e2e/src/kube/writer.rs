//! A pod that writes through the Service and logs each outcome, and the comparison of that log with the store.

use std::collections::BTreeMap;
use std::ops::Range;

use serde_json::{Value, json};

use super::namespace::Namespace;
use super::{decode, expect, items, parse, poll};
use crate::run::Result;

/// Call number N puts N into the key `writer/N`. Each makes a new connection, so the Service chooses anew.
const SCRIPT: &str = r#"
for ((n = 1; ; n++)); do
    if said=$(etcdctl put "writer/$n" "$n" -w json 2>&1); then outcome=ok; else outcome=failed; fi
    echo "$n $outcome ${said##*$'\n'}"
    sleep 0.2
done"#;

/// A line of the writer's log.
struct Call {
    number: u64,
    /// The revision of the write, or the error.
    outcome: Result<u64>,
}

pub struct Writer {
    image: String,
    started: bool,
    /// The numbers of calls whose writes a disaster may have destroyed.
    excused: Vec<Range<u64>>,
}

/// How the writer logs in: the Secret with `ca.crt`, `tls.crt` and `tls.key`, and `USER:PASSWORD`.
pub struct Login<'a>(pub &'a str, pub &'a str);

impl Writer {
    pub fn new(image: &str) -> Self {
        Self { image: image.to_owned(), started: false, excused: Vec::new() }
    }

    pub fn start(&mut self, namespace: &Namespace, endpoint: &str, login: Option<Login<'_>>) -> Result {
        let mut variables = vec![("ENDPOINTS", endpoint)];
        if let Some(Login(_, user)) = login {
            variables.extend([("CACERT", "/secret/ca.crt"), ("CERT", "/secret/tls.crt"), ("KEY", "/secret/tls.key")]);
            variables.push(("USER", user));
        }
        let env: Vec<Value> =
            variables.iter().map(|(name, value)| json!({"name": format!("ETCDCTL_{name}"), "value": value})).collect();
        let container = json!({"image": self.image, "command": ["bash", "-c", SCRIPT], "env": env});
        namespace.start_pod("writer", container, login.map(|Login(secret, _)| secret))?;
        self.started = true;
        Ok(())
    }

    /// Waits until a call that begins after now is acknowledged, and returns its number.
    pub fn await_write(&self, namespace: &Namespace) -> Result<u64> {
        expect("the writer was started", self.started, true)?;
        let in_progress = calls(namespace, "--tail=1")?.pop().map_or(0, |call| call.number) + 1;
        poll(|| match calls(namespace, "--tail=1")?.pop() {
            Some(Call { number, outcome }) if number > in_progress => outcome.map(|_| number),
            _ => Err("the writer makes no progress".into()),
        })
    }

    /// Stops checking the writes from the call `first` up to the next one that is acknowledged.
    pub fn excuse_from(&mut self, namespace: &Namespace, first: u64) -> Result {
        self.excused.push(first..self.await_write(namespace)?);
        Ok(())
    }

    pub fn expect_no_failure_after(&self, namespace: &Namespace, first: u64) -> Result {
        let last = self.await_write(namespace)?;
        let during = calls(namespace, "")?.into_iter().filter(|call| call.number > first);
        let failed: Vec<_> = during.filter_map(|call| Some((call.number, call.outcome.err()?))).collect();
        println!("{} of {} calls failed", failed.len(), last - first);
        expect("failed calls", failed, Vec::new())
    }

    /// Checks that the cluster takes writes, and has every acknowledged one, at the revision of the acknowledgement.
    pub fn check(&self, namespace: &Namespace) -> Result {
        self.await_write(namespace)?;
        let calls = calls(namespace, "")?;
        let stored = poll(|| stored(namespace))?;
        let acknowledged = calls.iter().filter_map(|call| Some((call.number, *call.outcome.as_ref().ok()?)));
        let required: Vec<_> =
            acknowledged.filter(|(n, _)| !self.excused.iter().any(|range| range.contains(n))).collect();
        let lost: Vec<_> = required.iter().filter(|(number, revision)| stored.get(number) != Some(revision)).collect();
        expect("acknowledged writes that the store lacks, with their revisions", lost, Vec::new())?;
        println!("{} acknowledged writes are in the store", required.len());
        Ok(())
    }
}

fn calls(namespace: &Namespace, flags: &str) -> Result<Vec<Call>> {
    let call = |line: &str| {
        let (number, rest) = line.split_once(' ')?;
        let outcome = match rest.split_once(' ')? {
            ("ok", response) => Ok(parse(response).ok()?["header"]["revision"].as_u64()?),
            (_, error) => Err(error.to_owned()),
        };
        Some(Call { number: number.parse().ok()?, outcome })
    };
    let log = namespace.kubectl(&format!("logs writer {flags}"))?;
    log.lines().map(|line| call(line).ok_or_else(|| format!("the writer logs {line:?}"))).collect()
}

/// The revision of each write that the store has, by the number of its call.
pub fn stored(namespace: &Namespace) -> Result<BTreeMap<u64, u64>> {
    let response = parse(&namespace.kubectl("exec writer -- etcdctl get --prefix writer/ -w json")?)?;
    let entry = |pair: &Value| {
        let value = decode(&pair["value"])?;
        expect("a key", decode(&pair["key"])?, format!("writer/{value}"))?;
        value.parse().ok().zip(pair["mod_revision"].as_u64()).ok_or_else(|| format!("the store has {pair}"))
    };
    items(&response["kvs"]).iter().map(entry).collect()
}
