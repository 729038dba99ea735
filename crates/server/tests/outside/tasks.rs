//! The top-level commands, and how they find the cluster on their machine. `DOLMEN_HOST_ROOT` makes a folder that machine.

use std::process::Output;

use crate::authors::member_with_users;
use crate::released::sample::{CLIENT_SOCKET, IDENTITY, Sample, output_of, said};
use crate::server::wait_for;

const MANIFEST: &str = "etc/kubernetes/manifests/etcd.yaml";
const UNIT: &str = "etc/default/dolmen";

const KUBEADM: &str = "apiVersion: v1
spec:
  containers:
  - command:
    - etcd
    - --advertise-client-urls=https://127.0.0.9:1
    - --listen-client-urls=https://[::1]:1,https://127.0.0.9:1
    - --a-mistyped-flag
    - --trusted-ca-file
    - /certs/ca.crt
    - --cert-file=/certs/server.crt
    - --key-file=/certs/server.key
    volumeMounts: [{name: certs, mountPath: /certs}]
  volumes: [{name: certs, hostPath: {path: /pki}}]
";

const RANCHER: &str = "listen-client-urls: https://0.0.0.0:2
client-transport-security:
  cert-file: /tls/server-client.crt
  key-file: /tls/server-client.key
  trusted-ca-file: /tls/server-ca.crt
experimental-initial-corrupt-check: true
";

const KUBESPRAY: &str = "# Environment file
ETCD_ADVERTISE_CLIENT_URLS=https://127.0.0.9:4
ETCD_PROXY=off
ETCD_TRUSTED_CA_FILE=/ssl/ca.pem
ETCD_CERT_FILE=/ssl/member-n1.pem
ETCDCTL_ENDPOINTS=https://127.0.0.1:4
ETCDCTL_KEY=/ssl/admin-n1-key.pem
ETCDCTL_CERT=/ssl/admin-n1.pem
";

const UNIT_WITH_TLS: &str = "#ETCD_ADVERTISE_CLIENT_URLS=http://127.0.0.1:9 \\
ETCD_ADVERTISE_CLIENT_URLS=\"https://\\
127.0.0.9:5\"
ETCD_LISTEN_CLIENT_URLS=https://0.0.0.0:5
ETCD_TRUSTED_CA_FILE = '/own/ca'
ETCD_CERT_FILE=/own/crt
ETCD_KEY_FILE=/own/key
";

fn write(host: &Sample, file: &str, text: &str) {
    let path = host.path("host").join(file);
    std::fs::create_dir_all(path.parent().expect("in a folder")).expect("a folder");
    std::fs::write(path, text).expect("a file");
}

/// Runs `dolmen LINE` without an endpoint.
fn run(host: &Sample, line: &str) -> Output {
    output_of(host.command(line).env("DOLMEN_HOST_ROOT", "host").env("ETCDCTL_COMMAND_TIMEOUT", "60s"))
}

#[test]
fn several_clusters_are_listed_with_their_flags() {
    let host = Sample::empty();
    for (file, text) in [
        (MANIFEST, KUBEADM),
        ("pki/healthcheck-client.crt", ""),
        ("var/lib/rancher/k3s/server/db/etcd/config", RANCHER),
        ("tls/client.crt", ""),
        ("etc/rancher/rke2/config.yaml", "data-dir: /moved\n"),
        ("moved/server/db/etcd/config", &RANCHER.replace(":2", ":3").replace("/tls", "/r")),
        ("etc/etcd.env", KUBESPRAY),
        (UNIT, UNIT_WITH_TLS),
    ] {
        write(&host, file, text);
    }
    let output = run(&host, "undo");
    let text = said(&output).replace('\'', "");
    assert_eq!((output.status.code(), text.lines().count()), (Some(2), 6), "{text}");
    for (endpoint, dir, ca, cert, key) in [
        ("[::1]:1", "pki", "ca.crt", "healthcheck-client.crt", "healthcheck-client.key"),
        ("127.0.0.1:2", "tls", "server-ca.crt", "client.crt", "client.key"),
        ("127.0.0.1:3", "r", "server-ca.crt", "server-client.crt", "server-client.key"),
        ("127.0.0.1:4", "ssl", "ca.pem", "admin-n1.pem", "admin-n1-key.pem"),
        ("127.0.0.9:5", "own", "ca", "crt", "key"),
    ] {
        let files = format!("--cacert=host/{dir}/{ca} --cert=host/{dir}/{cert} --key=host/{dir}/{key}");
        assert!(text.contains(&format!("--endpoints=https://{endpoint} {files}\n")), "{endpoint}: {text}");
    }
}

#[test]
fn units_and_drop_ins_are_read() {
    let listens = "ETCD_LISTEN_CLIENT_URLS=https://127.0.0.1:2";
    let (moved, drop_in) = (("moved/server/db/etcd/config", RANCHER), format!("Environment=\"A=b\" \"{listens}\""));
    let enabled = ("etc/systemd/system/multi-user.target.wants/dolmen.service", "");
    for files in [
        &[moved, ("etc/rancher/rke2/config.yaml.d/50.yaml", r#"{"data-dir": "/moved"}"#)][..],
        &[moved, ("etc/systemd/system/k3s.service", "ExecStart=k3s \\\n server \\\n '--data-dir' \\\n '/moved'\n")],
        &[("etc/rancher/k3s/config.yaml", "datastore-endpoint: https://127.0.0.1:2")],
        &[(UNIT, ""), enabled, ("etc/systemd/system/dolmen.service.d/override.conf", drop_in.as_str())],
        &[("etc/default/etcd", listens)],
    ] {
        let host = Sample::empty();
        files.iter().for_each(|(file, text)| write(&host, file, text));
        let text = said(&run(&host, "space -w none"));
        assert!(text.starts_with("Using https://127.0.0.1:2 from "), "{files:?}: {text}");
    }
}

#[test]
fn only_doctor_chooses_an_unknown_unit_on_another_port() {
    let host = Sample::empty();
    write(&host, "etc/systemd/system/store.service", "ExecStart=etcd --listen-client-urls http://127.0.0.1:2");
    assert!(said(&run(&host, "doctor -w none")).starts_with("Using http://127.0.0.1:2 from "));
    assert!(!said(&run(&host, "space -w none")).contains("Using"));
}

#[test]
fn a_command_of_etcdctl_is_pointed_to() {
    assert!(said(&run(&Sample::empty(), "del a")).ends_with("hint: use `dolmen ctl del`\n"));
}

#[test]
fn a_broken_file_is_named_and_only_top_level_commands_without_flags_read_it() {
    let host = Sample::empty();
    write(&host, MANIFEST, "apiVersion: v1\nspec:\n\tcontainers:\n");
    // The unknown format ends each command before it connects.
    let output = run(&host, "doctor -w none");
    assert!(output.status.code() == Some(2) && said(&output).contains("etcd.yaml: line 3"), "{}", said(&output));
    for line in ["ctl doctor", "ctl undo list", "doctor --endpoints unix://a:0", "--cacert a doctor", "shadow leave"] {
        let output = run(&host, &format!("{line} -w none"));
        assert_eq!(output.status.code(), Some(4), "{line}: {}", said(&output));
    }
}

#[test]
fn the_only_cluster_is_used_and_named() {
    let host = member_with_users("");
    host.text("ctl put /app/a 1");
    host.text("ctl del /app/a");
    let endpoint = format!("unix://{CLIENT_SOCKET}");
    let api_server =
        format!("apiVersion: v1\nspec:\n containers:\n - command: [kube-apiserver, '--etcd-servers={endpoint}']");
    write(&host, UNIT, include_str!("../../../../deploy/systemd/dolmen.default"));
    for (file, text) in [
        ("etc/kubernetes/manifests/kube-apiserver.yaml", api_server),
        (UNIT, format!("ETCD_LISTEN_CLIENT_URLS={endpoint}")),
    ] {
        write(&host, file, &text);
        let output = run(&host, "undo --user root:root --dial-timeout 60s");
        let text = said(&output);
        assert!(output.status.success() && text.contains(&format!("Using {endpoint} from host/{file}\n")), "{text}");
        assert!(text.contains("dolmen undo ") && !text.contains("--endpoints"), "{text}");
    }
}

#[test]
fn backups_are_listed_alike_with_and_without_a_member_and_restored_at_a_revision() {
    let mut member = member_with_users("");
    member.kill();
    member.start(&format!("--data-dir=data --backup-repo={}", member.path("repo").display()));
    member.text("ctl put a 1");
    member.text("backup now --label first");
    let labelled = |text: String| text.lines().find(|line| line.ends_with("first")).map(str::to_owned);
    let asked = wait_for("the labelled base", || labelled(member.text("backup list")));
    assert!(said(&member.run_as("", "backup verify --identity key")).contains("--identity needs --repo"));
    member.text("ctl put a 2");
    member.text("backup now");
    member.kill();
    assert_eq!(labelled(member.text("backup list --repo repo")), Some(asked));
    for old in ["utl restore --to-time rev:2", "ctl restore --to-rev 2", "ctl backup restore first"] {
        member.text(&format!("{old} --repo repo --plan"));
    }
    assert!(said(&member.run_as("", "utl restore points --repo repo")).contains("dolmen restore points --from"));
    member.text(&format!("restore --repo repo --at rev:2 --data-dir restored {IDENTITY}"));
    member.start("--data-dir=restored");
    assert_eq!(member.text("ctl get a"), "a\n1");
}

#[test]
fn the_history_of_a_namespace_has_its_objects_and_no_namesakes() {
    let member = member_with_users("");
    let inside = ["/registry/namespaces/shop", "/registry/secrets/shop/a", "/registry/example.org/widgets/shop/w"];
    let outside =
        ["/registry/secrets/shop2/a", "/registry/secrets/blog/shop", "/registry/minions/shop", "/own/pods/shop/p"];
    for key in inside.iter().chain(&outside) {
        member.text(&format!("ctl put {key} 1"));
    }
    let keys = |flags: &str| -> Vec<String> {
        let text = member.text(&format!("history --namespace shop {flags}"));
        text.lines().filter_map(|line| line.split(' ').next_back()).map(str::to_owned).collect()
    };
    assert_eq!(keys(""), inside);
    assert_eq!(keys("--at rev:3"), inside[..2]);
    assert_eq!(keys("--prefix /registry/secrets/"), inside[1..2]);
    assert_eq!(keys("--namespace blog"), [&inside[..], &outside[1..2]].concat());
    assert_eq!(keys("--etcd-prefix /own"), outside[3..]);
    assert_eq!(member.run_as("", "history --namespace=").status.code(), Some(128));
}
