//! The ways in which etcd is started out there: kubeadm's manifest, the configuration file of k3s, the variables of kubespray.
//! Each with the lines that its distribution writes, but for addresses, ports and paths; it is probed as there, takes a write
//! from `etcdctl`, and stops when it is told to.

mod collector;
mod lines;
mod member;

use collector::Collector;
use dolmen_harness::ports;
use dolmen_proto::otlp::KeyValue;
use dolmen_proto::otlp::any_value::Value;
use member::{COMMON_NAME, Machine, Member, Start};

/// Where kubelet looks, with the metrics port.
const PROBES: &[&str] = &["http://127.0.0.1:{metrics}/readyz", "http://127.0.0.1:{metrics}/livez"];
const HEALTH: &[&str] = &["http://127.0.0.1:{metrics}/health?serializable=true", "http://127.0.0.1:{metrics}/metrics"];

#[test]
fn kubeadm_1_34() {
    Member::runs(&Start { arguments: lines::KUBEADM, probes: PROBES, ..Start::NEW });
}

#[test]
fn kubeadm_1_34_on_ipv6() {
    if std::net::TcpListener::bind("[::1]:0").is_err() {
        // For xtask, which counts skips. The test runner would swallow `eprintln!`.
        std::io::Write::write_all(&mut std::io::stderr(), b"SKIPPED TEST: no IPv6 loopback\n").expect("stderr");
        return;
    }
    let probes = &["http://[::1]:{metrics}/readyz", "http://[::1]:{metrics}/livez"];
    Member::runs(&Start { arguments: lines::KUBEADM_IPV6, probes, client: "https://[::1]:{client}", ..Start::NEW });
}

#[test]
fn kubeadm_1_33_with_flags_of_etcd_3_5() {
    let log = Member::runs(&Start { arguments: lines::KUBEADM_1_33, probes: HEALTH, ..Start::NEW });
    assert!(log.contains("Use '--feature-gates=InitialCorruptCheck=true' instead."), "{log}");
}

/// A learner is added, started with the list that this gives, and promoted once it has caught up.
#[test]
fn kubeadm_joins() {
    let first = Machine::new();
    let mut one = first.start(&Start { arguments: lines::KUBEADM, probes: PROBES, ..Start::NEW });
    let client = first.fill(Start::NEW.client);
    let second = first.second();
    let (mut two, id) = join(&mut one, &client, &second, "second");
    two.waits_for(|| first.etcdctl(&client, &["member", "promote", &id]).is_some());
    two.answers(&second.fill(PROBES[0]));
    assert_eq!(first.etcdctl(&client, &["put", "key", "value"]).as_deref(), Some("OK\n"));
    let follower = second.fill(Start::NEW.client);
    assert_eq!(second.etcdctl(&follower, &["get", "key"]).as_deref(), Some("key\nvalue\n"));

    // Who is known by a certificate may ask a follower as well.
    for words in [
        &["user", "add", "root", "--no-password"][..],
        &["user", "add", COMMON_NAME, "--no-password"],
        &["user", "grant-role", COMMON_NAME, "root"],
        &["user", "grant-role", "root", "root"],
        &["auth", "enable"],
    ] {
        assert!(first.etcdctl(&client, words).is_some(), "{words:?}");
    }
    let third = first.third();
    let (mut three, id) = join(&mut one, &client, &third, "third");
    three.waits_for(|| first.etcdctl(&follower, &["member", "promote", &id]).is_some());
    three.answers(&third.fill(PROBES[0]));
    three.stops();
    two.stops();
}

/// Adds a learner by way of `client` and starts it on `machine`. Returns it and its id.
fn join(one: &mut Member, client: &str, machine: &Machine, name: &str) -> (Member, String) {
    let peer = machine.fill("--peer-urls=https://{node}:{peer}");
    let mut added = None;
    one.waits_for(|| {
        added = machine.etcdctl(client, &["member", "add", name, "--learner", &peer]);
        added.is_some()
    });
    let added = added.expect("just seen");
    let quoted =
        |name: &str| added.split_once(name).and_then(|(_, rest)| rest.split('"').nth(1)).expect("as etcd says it");
    let arguments = lines::KUBEADM_JOIN.replace("{cluster}", quoted("ETCD_INITIAL_CLUSTER=")).replace("{name}", name);
    // A learner is alive, and not ready before it votes.
    let member = machine.start(&Start { arguments: &arguments, probes: &PROBES[1..], ..Start::NEW });
    (member, added.split_whitespace().nth(1).expect("Member ID added to cluster").to_owned())
}

#[test]
fn rke2() {
    Member::runs(&Start { file: lines::RKE2, arguments: "--config-file={dir}/config", probes: HEALTH, ..Start::NEW });
}

#[test]
fn k3s_by_variable() {
    let environment = "ETCD_CONFIG_FILE={dir}/config\nETCD_NAME=not-looked-at\n";
    Member::runs(&Start { file: lines::K3S, environment, probes: HEALTH, ..Start::NEW });
}

#[test]
fn vcluster() {
    Member::runs(&Start { arguments: lines::VCLUSTER, probes: HEALTH, ..Start::NEW });
}

#[test]
fn gardener() {
    Member::runs(&Start { file: lines::DRUID, arguments: "--config-file={dir}/config", ..Start::NEW });
}

#[test]
fn talos() {
    Member::runs(&Start { arguments: lines::TALOS, ..Start::NEW });
}

#[test]
fn kubespray() {
    Member::runs(&Start { environment: lines::KUBESPRAY, ..Start::NEW });
}

#[test]
fn kamaji() {
    let probes = &["http://127.0.0.1:{metrics}/health?serializable=true"];
    Member::runs(&Start { arguments: lines::KAMAJI, probes, ..Start::NEW });
}

#[test]
fn bitnami() {
    let probes = &["http://127.0.0.1:{client}/health", "http://127.0.0.1:{client}/metrics"];
    Member::runs(&Start { environment: lines::BITNAMI, probes, client: "http://127.0.0.1:{client}", ..Start::NEW });
}

#[test]
fn a_container_as_in_etcds_release_notes() {
    let probes = &["http://127.0.0.1:{client}/health", "http://127.0.0.1:{client}/version"];
    Member::runs(&Start { arguments: lines::CONTAINER, probes, client: "http://127.0.0.1:{client}", ..Start::NEW });
}

#[test]
fn tests_without_syncs() {
    let probes = &["http://127.0.0.1:{client}/health"];
    Member::runs(&Start { arguments: lines::CI, probes, client: "http://127.0.0.1:{client}", ..Start::NEW });
}

#[test]
fn openshift() {
    let (environment, arguments) = lines::OPENSHIFT;
    Member::runs(&Start { arguments, environment, ..Start::NEW });
}

#[test]
fn etcds_own_procfile() {
    let probes = &[
        "http://127.0.0.1:{client}/health",
        "http://127.0.0.1:{client}/debug/pprof/cmdline",
        "http://127.0.0.1:{client}/debug/pprof/profile?seconds=1",
    ];
    Member::runs(&Start { arguments: lines::PROCFILE, probes, client: "http://127.0.0.1:{client}", ..Start::NEW });
}

/// Operators look for the line after a compaction.
#[test]
fn a_compaction_is_logged() {
    let machine = Machine::new();
    let mut member = machine.start(&Start { arguments: lines::PROCFILE, ..Start::NEW });
    let client = machine.fill("http://127.0.0.1:{client}");
    member.waits_for(|| machine.etcdctl(&client, &["put", "key", "value"]).is_some());
    assert!(machine.etcdctl(&client, &["compaction", "2"]).is_some());
    member.says("finished scheduled compaction");
    member.stops();
}

/// As a job does that stops a member for it.
#[test]
fn a_stopped_member_is_defragmented() {
    let machine = Machine::new();
    let start = Start { arguments: lines::PROCFILE, ..Start::NEW };
    let client = machine.fill("http://127.0.0.1:{client}");
    let mut member = machine.start(&start);
    member.waits_for(|| machine.etcdctl(&client, &["put", "key", "old"]).is_some());
    for arguments in [&["put", "key", "value"][..], &["compaction", "3"]] {
        assert!(machine.etcdctl(&client, arguments).is_some());
    }
    let defragment = || {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_dolmen"));
        command.args(["utl", "defrag", "--data-dir", &machine.fill("{dir}/infra1.etcd")]);
        let output = command.output().expect("the binary starts");
        (output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    let (done, said) = defragment();
    assert!(!done && said.contains("stop the server first"), "{said}");
    member.stops();
    let (done, said) = defragment();
    assert!(done && said.contains("finished defragmenting directory"), "{said}");
    let mut member = machine.start(&start);
    member.waits_for(|| machine.etcdctl(&client, &["get", "key"]).is_some_and(|said| said == "key\nvalue\n"));
    member.stops();
}

/// Scrapers without certificates beside clients with them.
#[test]
fn a_refused_start_is_logged_at_a_high_log_level() {
    for level in ["info", "warn", "error"] {
        let mut server = std::process::Command::new(env!("CARGO_BIN_EXE_dolmen"));
        let server = server.args(["serve", "--backup-repo=no/absolute/path", "--log-level", level]);
        let ended = server.output().expect("it runs");
        let said = String::from_utf8_lossy(&ended.stderr);
        assert!(
            ended.status.code() == Some(1) && said.contains("no/absolute/path: a repository is"),
            "{level}: {said}"
        );
    }
}

#[test]
fn one_port_for_both_schemes() {
    let arguments = "--data-dir={dir}/etcd --cert-file={pki}/server.crt --key-file={pki}/server.key
        --listen-client-urls=http://127.0.0.1:{client},https://127.0.0.1:{client}
        --advertise-client-urls=http://127.0.0.1:{client},https://127.0.0.1:{client}
        --listen-peer-urls=http://127.0.0.1:{peer}";
    Member::runs(&Start { arguments, probes: &["http://127.0.0.1:{client}/health"], ..Start::NEW });
}

/// The text of an attribute.
fn told<'a>(attributes: &'a [KeyValue], key: &str) -> Option<&'a str> {
    let value = attributes.iter().find(|attribute| attribute.key == key)?.value.as_ref()?;
    match value.value.as_ref()? {
        Value::StringValue(text) => Some(text),
        Value::IntValue(_) => None,
    }
}

#[test]
fn calls_reach_a_collector_of_traces() {
    let collector = Collector::start();
    let arguments = format!(
        "{} --enable-distributed-tracing --distributed-tracing-address={} --distributed-tracing-instance-id=one \
         --experimental-distributed-tracing-sampling-rate=1000000",
        lines::CI,
        collector.address
    );
    Member::runs(&Start { arguments: &arguments, client: "http://127.0.0.1:{client}", ..Start::NEW });
    let received = collector.received();
    let resource = received[0].resource.as_ref().expect("who sent it");
    assert_eq!(told(&resource.attributes, "service.name"), Some("etcd"));
    assert_eq!(told(&resource.attributes, "service.instance.id"), Some("one"));
    let spans = received.iter().flat_map(|resource| &resource.scope_spans).flat_map(|scope| &scope.spans);
    let puts: Vec<_> = spans.filter(|span| span.name == "etcdserverpb.KV/Put").collect();
    let [put] = puts[..] else { panic!("one put was made: {received:?}") };
    assert_eq!(told(&put.attributes, "rpc.response.status_code"), Some("OK"));
    assert_eq!((put.trace_id.len(), put.span_id.len(), put.parent_span_id.len()), (16, 8, 0));
    assert!(put.start_time_unix_nano < put.end_time_unix_nano);
}

#[test]
fn an_unavailable_collector_does_not_affect_calls() {
    let [away] = ports::free();
    let arguments = format!(
        "{} --enable-distributed-tracing --distributed-tracing-address={away} --distributed-tracing-sampling-rate=1000000",
        lines::CI
    );
    Member::runs(&Start { arguments: &arguments, client: "http://127.0.0.1:{client}", ..Start::NEW });
}
