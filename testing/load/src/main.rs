//! `dolmen-load`: generates load on an etcd cluster and reports the results as one line of JSON.
//!
//! A load generator shares the machine with the servers it measures, so its own cost affects every result. This one
//! uses a single thread: HTTP/2 from the `h2` crate, hand-written gRPC framing ([`grpc`]), requests that are encoded
//! once and patched with a number ([`request`]), and a histogram of latencies. It verifies the servers' work: it reads
//! every call's `grpc-status`, inspects responses, and checks that each watcher receives each event once and in order
//! ([`watch`]).
//!
//! ```text
//! dolmen-load put --endpoints 127.0.0.1:2379 --clients 100 --total 40000
//! {"workload":"put","operations":40000,"errors":0,"seconds":1.2,"per_second":33333.3,"p50_ms":2.9,...}
//! ```
//!
//! A client waits for each response before it sends the next request (closed loop). With `--rate`, calls are scheduled,
//! and the latency of a call that starts late because earlier ones were slow counts from its scheduled time: a server
//! that stalls cannot hide that by receiving fewer requests.
//!
//! `dolmen-load replay` sends the storage traffic of a Kubernetes cluster ([`replay`]).

#![forbid(unsafe_code)]
// A benchmark needs the real clock.
#![allow(clippy::disallowed_methods)]

mod grpc;
mod options;
mod replay;
mod report;
mod request;
mod unary;
mod watch;

use std::process::ExitCode;

use options::Options;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let replays = arguments.first().is_some_and(|workload| workload == "replay");
    if arguments.iter().any(|argument| argument == "--help" || argument == "-h") {
        print!("{}", if replays { replay::USAGE } else { options::USAGE });
        return ExitCode::SUCCESS;
    }
    let outcome = on_this_thread(async move {
        if replays { replay::run(&arguments[1..]).await } else { measure(&Options::parse(&arguments)?).await }
    });
    match outcome {
        Ok(line) => {
            println!("{line}");
            ExitCode::SUCCESS
        }
        Err(why) => {
            eprintln!("dolmen-load: {why}");
            ExitCode::FAILURE
        }
    }
}

fn on_this_thread<T: 'static>(work: impl Future<Output = Result<T, String>> + 'static) -> Result<T, String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| format!("no runtime: {error}"))?;
    let local = tokio::task::LocalSet::new();
    // As a task, it is not polled whenever another task wakes.
    local.block_on(&runtime, local.spawn_local(work)).map_err(|error| error.to_string())?
}

/// Runs one workload to completion.
async fn measure(options: &Options) -> Result<serde_json::Value, String> {
    let work = async {
        match options.workload {
            options::Workload::Watch => watch::run(options).await,
            options::Workload::Keepalive => unary::keepalive(options).await,
            _ => unary::run(options).await,
        }
    };
    match tokio::time::timeout(options.patience, work).await {
        Ok(outcome) => outcome.map(|report| report.json(options)),
        Err(_) => Err(format!("not at its end after {} s", options.patience.as_secs())),
    }
}
