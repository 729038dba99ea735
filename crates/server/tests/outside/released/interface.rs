//! Asks the binary for every name in `interface.txt`.
//!
//! Each probe is also tried with a name that never existed, so that a probe which finds everything fails.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;

use bytes::Bytes;
use serde_json::{Value, json};

use super::sample::{CLIENT_SOCKET, PEER_SOCKET, Sample, TIMEOUT, output_of, said};

const INTERFACE: &str = include_str!("interface.txt");
const UNKNOWN: &str = "never-existed";

/// Makes a server refuse its configuration after reading it, and before it opens a port or a file.
const INVALID_ELECTION_TIMEOUT: u64 = 1;

/// The entries `KIND SUBJECT: NAME...` of one kind, merged by subject. An indented line continues the one before it.
fn entries(kind: &str) -> Vec<(String, Vec<String>)> {
    let joined = INTERFACE.replace("\n    ", " ");
    let mut entries: Vec<(String, Vec<String>)> = Vec::new();
    for (head, names) in
        joined.lines().filter_map(|line| line.split_once(": ").or_else(|| Some((line.strip_suffix(':')?, ""))))
    {
        let (found, subject) = head.split_once(' ').unwrap_or((head, ""));
        if found != kind {
            continue;
        }
        let names = names.split_whitespace().map(str::to_owned);
        match entries.iter_mut().find(|(known, _)| known == subject) {
            Some((_, earlier)) => earlier.extend(names),
            None => entries.push((subject.to_owned(), names.collect())),
        }
    }
    assert!(!entries.is_empty(), "interface.txt has no entry of kind {kind}");
    entries
}

/// Checks all names of a kind. `probe` gets a subject and returns what tells whether it has a name.
fn check<P: Fn(&str) -> bool>(kind: &str, probe: impl Fn(&str) -> P) {
    let mut missing = Vec::new();
    for (subject, names) in entries(kind) {
        let exists = probe(&subject);
        assert!(!exists(UNKNOWN), "the probe for {kind} {subject} finds a name that does not exist");
        missing.extend(names.iter().filter(|name| !exists(name)).map(|name| format!("{kind} {subject}: {name}")));
    }
    assert!(missing.is_empty(), "released names are gone; keep them, as aliases if need be: {missing:#?}");
}

/// All that `dolmen LINE` prints.
fn run(sample: &Sample, line: &str) -> String {
    said(&output_of(&mut sample.command(line)))
}

#[test]
fn commands() {
    let sample = &Sample::empty();
    check("commands", |parent| {
        // For a word that is no command, `help` shows the parent's page or an error.
        let (tool, path) = match parent.split_once(' ').unwrap_or((parent, "")) {
            (tool @ ("ctl" | "utl"), path) => (tool, path),
            _ => ("", parent),
        };
        let line = format!("{tool} help {path}");
        let parent_help = run(sample, &line);
        move |name: &str| {
            let help = run(sample, &format!("{line} {name}"));
            help != parent_help && !help.contains("Unknown help topic")
        }
    });
}

#[test]
fn flags() {
    let sample = &Sample::empty();
    check("flags", |command| {
        // Neither lets the command run. The server stops parsing at `--help`.
        let line = if command == "serve" { "serve --version".to_owned() } else { format!("{command} --help") };
        move |name: &str| {
            let flag = name.trim_end_matches('=');
            let dashes = if flag.len() == 1 { "-" } else { "--" };
            let output = output_of(&mut sample.command(&format!("{line} {dashes}{flag}")));
            if name.ends_with('=') { said(&output).contains("flag needs an argument") } else { output.status.success() }
        }
    });
}

#[test]
fn variables() {
    check("variables", |prefix| {
        let prefix = prefix.to_owned();
        move |name: &str| {
            // A folder of its own: ETCD_LOG_OUTPUTS creates the file that ETCD_CONFIG_FILE must not find.
            let sample = Sample::empty();
            let variable = format!("{prefix}{}", name.to_uppercase());
            let with = |mut command: Command, value: &str| said(&output_of(command.env(&variable, value)));
            let recognized = |command| !with(command, "a:b").contains("unrecognized environment variable");
            match prefix.as_str() {
                "ETCD_" => recognized(sample.command(&format!("serve --election-timeout={INVALID_ELECTION_TIMEOUT}"))),
                "ETCDCTL_" => {
                    // A variable that conflicts with a flag ends the command after it has read the others.
                    let mut command = sample.command("ctl watch key --endpoints=unix://nowhere:0 --write-out=simple");
                    command.env("ETCDCTL_WRITE_OUT", "json");
                    recognized(command)
                }
                _ => {
                    // Its help shows the variables as defaults.
                    let help = |value| with(sample.command("defrag --help"), value);
                    ["7", "true", "false"].into_iter().any(|value| help(value) != help(""))
                }
            }
        }
    });
}

#[test]
fn configuration_keys() {
    let sample = &Sample::empty();
    check("config", |section| {
        let section = section.to_owned();
        move |name: &str| {
            // A known key with a value of the wrong type is refused before the timeout is. An unknown key is ignored.
            let mut file = json!({ "election-timeout": INVALID_ELECTION_TIMEOUT, "data-dir": "/dev/null/data" });
            let keys = section.split_terminator('.').chain([name]);
            *keys.fold(&mut file, |object, key| &mut object[key]) = json!([[]]);
            std::fs::write(sample.path("config.json"), file.to_string()).expect("a file");
            let said = run(sample, "serve --config-file=config.json");
            said.contains("failed to verify flags") && !said.contains("--election-timeout[1ms]")
        }
    });
}

#[test]
fn exit_codes() {
    let sample = &Sample::unpack();
    damage(&sample.path("data/member/store/MANIFEST"));
    damage(&sample.path("plain/chunk"));
    check("exit", |line| {
        let (variable, line) = leading_variable(line);
        let code = output_of(sample.command(line).envs(variable)).status.code();
        move |expected: &str| code.is_some_and(|code| code.to_string() == expected)
    });
}

/// Splits `NAME=VALUE` off a command line that begins with it.
fn leading_variable(line: &str) -> (Option<(&str, &str)>, &str) {
    let split = line.split_once(' ').and_then(|(first, rest)| Some((first.split_once('=')?, rest)));
    split.map_or((None, line), |(variable, rest)| (Some(variable), rest))
}

/// Overwrites a file, or all files below a folder.
fn damage(path: &Path) {
    if path.is_dir() {
        std::fs::read_dir(path).expect("a folder").for_each(|entry| damage(&entry.expect("an entry").path()));
    } else {
        let length = std::fs::metadata(path).expect("a file of the samples").len();
        std::fs::write(path, vec![b'x'; length as usize]).expect("a writable file");
    }
}

#[test]
fn protobuf_fields() {
    let source = include_str!("../../../../proto/proto/dolmen.proto");
    check("message", |message| {
        let body = source.lines().skip_while(|line| *line != format!("message {message} {{"));
        let lines = body.take_while(|line| *line != "}").filter_map(|line| Some(line.split_once(';')?.0));
        // `repeated Purge purges = 5` is listed as `repeated/Purge/purges/5`.
        let field = |text: &str| text.replace('=', " ").split_whitespace().collect::<Vec<_>>().join("/");
        let fields: BTreeSet<String> = lines.map(field).collect();
        move |name: &str| fields.contains(name)
    });
}

/// A member on the samples, with all that adds routes and metrics turned on.
fn member() -> Sample {
    let mut sample = Sample::unpack();
    let tracing = "--enable-distributed-tracing --distributed-tracing-address=unix://nowhere:0";
    sample.start(&format!(
        "--data-dir=data --backup-repo=/proc/self/cwd/new --enable-pprof --metrics=extensive {tracing}"
    ));
    sample
}

#[test]
fn json_fields() {
    let (running, stopped) = (member(), Sample::unpack());
    stopped.text("utl backup --repo=/proc/self/cwd/plain export latest snapshot.db");
    check("json", |line| {
        let sample = if line.starts_with("ctl ") { &running } else { &stopped };
        let values = match line.strip_prefix("ctl undo ").and_then(|rest| rest.strip_suffix(" --apply")) {
            Some(arguments) => sample.undo(arguments),
            // Doctor's exit code depends on the machine, such as on how full the disk is. An unknown name is refused.
            None if line == "ctl doctor" || line.ends_with(UNKNOWN) => {
                let output = sample.run_as("root:root", &format!("{line} -w json"));
                vec![serde_json::from_slice(&output.stdout).expect("JSON")]
            }
            None => sample.json(line),
        };
        let mut paths = BTreeSet::new();
        values.iter().for_each(|value| add_paths(value, "", &mut paths));
        move |name: &str| paths.contains(name)
    });
}

/// Adds the path of every field, such as `.members[].name`.
fn add_paths(value: &Value, path: &str, paths: &mut BTreeSet<String>) {
    paths.insert(path.to_owned());
    match value {
        Value::Object(fields) => {
            fields.iter().for_each(|(name, value)| add_paths(value, &format!("{path}.{name}"), paths))
        }
        Value::Array(items) => items.iter().for_each(|item| add_paths(item, &format!("{path}[]"), paths)),
        _ => {}
    }
}

fn connect(sample: &Sample, socket: &str) -> UnixStream {
    let stream = UnixStream::connect(sample.path(socket)).expect("the member listens");
    stream.set_read_timeout(Some(TIMEOUT)).expect("a socket");
    stream
}

/// The whole response to a request whose body is not valid for any call.
fn http(sample: &Sample, socket: &str, method: &str, path: &str) -> String {
    let body = if method == "POST" { "?" } else { "" };
    let headers = format!("Host: localhost\r\nConnection: close\r\nContent-Length: {}", body.len());
    let mut stream = connect(sample, socket);
    stream.write_all(format!("{method} {path} HTTP/1.1\r\n{headers}\r\n\r\n{body}").as_bytes()).expect("it reads");
    let mut response = Vec::new();
    // A server that closes without reading the body resets the connection after its response.
    let _reset = stream.read_to_end(&mut response);
    assert!(response.starts_with(b"HTTP/1.1 "), "no response to {method} {path}");
    String::from_utf8_lossy(&response).into_owned()
}

#[test]
fn routes() {
    let sample = &member();
    check("routes", |subject| {
        let [port, method, prefix] =
            subject.split(' ').map(str::to_owned).collect::<Vec<_>>().try_into().expect(subject);
        let socket = if port == "peer" { PEER_SOCKET } else { CLIENT_SOCKET };
        move |name: &str| !http(sample, socket, &method, &format!("{prefix}{name}")).starts_with("HTTP/1.1 404")
    });
}

#[test]
fn metrics() {
    let sample = member();
    // Some metrics appear only when they have a value.
    for line in ["ctl put key value", "ctl get key", "ctl backup now", "ctl backup verify", "ctl backup drill"] {
        sample.text(line);
    }
    let page = &http(&sample, CLIENT_SOCKET, "GET", "/metrics");
    check("metrics", |kind| {
        let kind = kind.to_owned();
        move |name: &str| page.contains(&format!("# TYPE {name} {kind}\n"))
    });
}

#[test]
fn rpcs() {
    const UNIMPLEMENTED: &str = "12";
    let sample = &member();
    let runtime = &tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    check("rpcs", |service| {
        let service = service.to_owned();
        move |name: &str| {
            let path = format!("/{service}/{name}");
            let status = runtime.block_on(async { tokio::time::timeout(TIMEOUT, grpc_status(sample, &path)).await });
            status.expect("a response in time").unwrap_or_else(|error| panic!("{path}: {error}")) != UNIMPLEMENTED
        }
    });
}

/// The status of a call with a message that is not valid for any call.
async fn grpc_status(sample: &Sample, path: &str) -> Result<String, Box<dyn std::error::Error>> {
    let stream = tokio::net::UnixStream::connect(sample.path(CLIENT_SOCKET)).await?;
    let (client, connection) = h2::client::handshake(stream).await?;
    tokio::spawn(connection);
    let request = http::Request::post(format!("http://localhost{path}")).header("content-type", "application/grpc");
    let (response, mut body) = client.ready().await?.send_request(request.header("te", "trailers").body(())?, false)?;
    body.send_data(Bytes::from_static(&[0, 0, 0, 0, 1, 0xff]), true)?;
    let (head, mut body) = response.await?.into_parts();
    let mut headers = head.headers;
    if !headers.contains_key("grpc-status") {
        while body.data().await.transpose()?.is_some() {}
        headers = body.trailers().await?.unwrap_or_default();
    }
    Ok(headers.get("grpc-status").ok_or("no status")?.to_str()?.to_owned())
}
