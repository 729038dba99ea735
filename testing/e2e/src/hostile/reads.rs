//! Measures the latency of other requests while clients read all keys sorted.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use super::{Scenario, World};
use crate::go::GoBinary;
use crate::member::{self, Cluster};
use crate::run::{self, Result};
use crate::runner;

/// Long reads alongside short requests.
pub const SCENARIO: Scenario = Scenario {
    name: "long-reads",
    threshold: "beside 8 clients that read 60,000 keys sorted by value: the p99 of /livez and of gets of one key is at \
          most half of that with etcd 3.6",
    // The threshold consists of times, which a busy machine would miss.
    quick: false,
    run,
};

const KEYS: &str = "--keys=60000";
/// Times within both of these pass without a run on etcd.
const LIVEZ: Duration = Duration::from_millis(50);
const GET_MS: f64 = 100.0;

fn run(world: &World) -> Result<String> {
    let (livez, gets, measured) = measure(world, &world.server, "reads")?;
    if livez <= LIVEZ && gets <= GET_MS {
        return Ok(measured);
    }
    let (etcds_livez, etcds_gets, etcds) = measure(world, &GoBinary::Etcd36.build()?, "etcd")?;
    let measured = format!("{measured}; with etcd 3.6: {etcds}");
    if livez > LIVEZ.max(etcds_livez / 2) || gets > GET_MS.max(etcds_gets / 2.0) { Err(measured) } else { Ok(measured) }
}

/// The p99 of `/livez`, that of gets in milliseconds, and all figures in words.
fn measure(world: &World, server: &Path, name: &str) -> Result<(Duration, f64, String)> {
    let load = runner::load_program();
    let dir = world.scratch.dir.join(name);
    let mut cluster = Cluster::prepare(server, &member::free_ports(3)?, &dir, &[], None)?;
    cluster.restart()?;
    let of = |workload: &str, flags: &[&str]| {
        let mut command = Command::new(&load);
        command.arg(workload).arg("--endpoints").arg(cluster.endpoints()).arg(KEYS).args(flags);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        command
    };
    figures(&run::output(&mut of("fill", &["--clients=4"]))?.stdout)?;
    let seconds = if world.quick { 10 } else { 30 };
    let readers = run::spawn(&mut of("range", &["--sorted", "--until-closed", "--clients=8", "--conns=8"]))?;
    let gets =
        run::spawn(&mut of("get", &["--clients=4", "--conns=2", "--rate=100", &format!("--seconds={seconds}")]))?;
    let asked = livez(cluster.client(0), Duration::from_secs(seconds));
    let gets = figures(&gets.wait_with_output().map_err(|error| error.to_string())?.stdout)?;
    // Closing its stdin ends the load generator.
    let readers = figures(&readers.wait_with_output().map_err(|error| error.to_string())?.stdout)?;
    let livez = asked?;
    let measured = format!(
        "/livez p50 {} ms, p99 {} ms; gets p99 {:.1} ms, slowest {:.1} ms; {:.1} long reads a second",
        livez.0.as_millis(),
        livez.1.as_millis(),
        gets.p99,
        gets.max,
        readers.per_second
    );
    Ok((livez.1, gets.p99, measured))
}

pub(super) struct Figures {
    per_second: f64,
    pub(super) p99: f64,
    pub(super) max: f64,
}

/// Parses the result of `dolmen-load`; fails if an operation failed.
pub(super) fn figures(said: &[u8]) -> Result<Figures> {
    let (figures, failed) = figures_and_failures(said)?;
    if failed.is_some() {
        Err(format!("operations failed: {}", String::from_utf8_lossy(said).trim()))
    } else {
        Ok(figures)
    }
}

/// Parses the result of `dolmen-load`, and the duration of the slowest failed operation in milliseconds.
pub(super) fn figures_and_failures(said: &[u8]) -> Result<(Figures, Option<f64>)> {
    let said = String::from_utf8_lossy(said);
    let json: serde_json::Value =
        serde_json::from_str(&said).map_err(|error| format!("dolmen-load said {said:?}: {error}"))?;
    let number = |name: &str| json[name].as_f64().ok_or_else(|| format!("no {name} in {said}"));
    if number("operations")? == 0.0 {
        return Err(format!("nothing was done: {}", said.trim()));
    }
    let failed = if number("errors")? > 0.0 { Some(number("failed_max_ms")?) } else { None };
    Ok((Figures { per_second: number("per_second")?, p99: number("p99_ms")?, max: number("max_ms")? }, failed))
}

/// Requests `/livez` repeatedly on new connections; returns p50 and p99.
fn livez(address: &str, during: Duration) -> Result<(Duration, Duration)> {
    let begin = Instant::now();
    let mut took = Vec::new();
    while begin.elapsed() < during {
        let asked = Instant::now();
        let mut stream = TcpStream::connect(address).map_err(|error| error.to_string())?;
        let request = format!("GET /livez HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).map_err(|error| error.to_string())?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).map_err(|error| error.to_string())?;
        if !answer.starts_with("HTTP/1.1 200") {
            return Err(format!("/livez answered {answer:?}"));
        }
        took.push(asked.elapsed());
        std::thread::sleep(Duration::from_millis(20));
    }
    took.sort_unstable();
    Ok((took[took.len() / 2], took[took.len() * 99 / 100]))
}
