//! `cargo xtask chart`: tests the Helm chart without a cluster, and writes its rendering for people without Helm.

use std::collections::BTreeMap;
use std::process::Command;

use crate::plan;
use crate::run::{self, Result, Scratch};

pub const CHART: &str = "deploy/helm/dolmen";
/// Has the chart as its subchart `etcd`, and answers its lookups from `global.installed`.
const PARENT: &str = "xtask/testdata/application";
/// Has the chart twice, as `locks` and `settings`.
const TWO_ALIASES: &str = "xtask/testdata/two-aliases";
const MANIFEST: &str = "deploy/kubernetes/dolmen.yaml";
const FLAGS: &str = "crates/flags/src/lib.rs";
const HEADER: &str = "\
# Three members of Dolmen, in any namespace: set `image`, then run `kubectl apply --server-side -f dolmen.yaml`.
# Written by `cargo xtask chart` from deploy/helm/dolmen. Edit that, not this file.
";

/// Arguments of `helm template`, and what the rendering contains. A leading `!` means that it does not.
const RENDERINGS: &[(&str, &[&str])] = &[
    ("", &["  name: db-dolmen\n", "replicas: 3\n", "!helm.sh/hook", "!\ndata:", "!\nstringData:", "!requiredDuring"]),
    ("--set replicas=0,podDisruptionBudget.enabled=false", &["replicas: 0\n", "!PodDisruptionBudget"]),
    ("--set resources.limits.memory=1Gi", &["cpu: 100m\n              memory: 128Mi\n"]),
    ("--set resources.limits.memory=96Mi", &["cpu: 100m\n              memory: 96Mi\n"]),
    ("--set resources.limits.memory=128M", &["cpu: 100m\n              memory: 128M\n"]),
    ("--set resources.limits.memory=0.1Gi", &["cpu: 100m\n              memory: 0.1Gi\n"]),
    ("--set resources.limits.memory=100000000", &["cpu: 100m\n              memory: 100000000\n"]),
    ("--set resources.limits.cpu=1", &["cpu: 100m\n              memory: 128Mi\n"]),
    (
        "--set resources.limits.memory=100Mi,resources.requests.memory=64Mi",
        &["cpu: 100m\n              memory: 64Mi\n"],
    ),
    ("--set resources.limits.memory=1Gi,resources.requests=null", &["memory: 1Gi", "!128Mi"]),
    ("--set resources=null", &["!memory:"]),
    ("--set resources.limits.cpu=50m", &["requests:\n              cpu: 50m\n"]),
    ("--set-json resources.limits.cpu=0.05", &["requests:\n              cpu: 0.05\n"]),
    ("--set resources.limits.cpu=50m,resources.requests.cpu=10m", &["requests:\n              cpu: 10m\n"]),
    ("--set resources.limits.memory=null", &["!memory: null"]),
    (
        "--values xtask/testdata/unquoted.yaml",
        &[
            "etcd:20270104\"",
            "--backup-rpo=0\"",
            "prometheus.io/port: \"2381\"",
            "prometheus.io/scrape: \"true\"",
            "build: \"20270104\"",
            "value: \"8589934592\"",
            "value: \"true\"",
            "!e+0",
        ],
    ),
    ("--set tls.client.secretName=null,tls.client.issuerRef.name=a", &["secretName: db-dolmen-client-tls"]),
    ("--set backup.claimName=c,backup.schedule=null,backup.interval=1d,backup.rpo=1.5min", &["-interval=1d"]),
    (
        r#"--set backup.claimName=c --set-json backup.schedule="CRON_TZ=UTC\u0020*/90\u002023\u0020L\u0020*\u0020MON-FRI""#,
        &["-schedule=CRON_TZ=UTC */90 23 L * MON-FRI"],
    ),
    (
        "--set backup.claimName=c,backup.interval=$(I),backup.rpo=$(R),backup.keep=$(K),backup.drillSchedule=$(D)",
        &["-interval=$(I)", "-rpo=$(R)", "-keep=$(K)", "-drill-schedule=$(D)"],
    ),
    ("--set backup.claimName=c,backup.schedule=$(S),restore.enabled=true,restore.to=$(T)", &["=$(S)", "?to=$(T)"]),
    ("--set backup.claimName=c,backup.keep=within=2d\\,max-bytes=200GiB", &["-keep=within=2d,max-bytes=200GiB"]),
    ("--set extraEnv[0].name=ETCD_LOG_LEVEL,extraEnv[0].value=debug", &["value: debug"]),
    (
        "--set tls.client.secretName=a,tls.client.requireCertificates=true,tls.peer.secretName=b \
         --set auth.usersSecret=c,auth.jwt.secretName=d",
        &[
            "--listen-client-urls=https:",
            "--trusted-ca-file=/etc/dolmen/client/ca.crt",
            "{name: peer, secret: {secretName: \"b\"}}",
            "--peer-cert-allowed-hostname=db-dolmen-0.db-dolmen-headless.",
            "--initial-users=/etc/dolmen/users",
            "priv-key=/etc/dolmen/jwt/tls.key",
            "!peer-ca",
            "![secrets]",
        ],
    ),
    (
        "--set tls.client.issuerRef.name=a,tls.peer.issuerRef.name=b,clusterDomain=example.org",
        &[
            "secretName: db-dolmen-client-tls",
            "{name: peer, secret: {secretName: \"db-dolmen-peer-tls\"}}",
            "*.db-dolmen-headless.shop.svc.example.org",
            "!--trusted-ca-file",
        ],
    ),
    (
        "--set backup.url=s3://b/p?region=r,backup.claimName=c,backup.encryptTo={age1a,age1b},backup.credentialsSecret=s \
         --set backup.schedule=@daily,backup.drillSchedule=@weekly,backup.keep=daily=3,backup.rpo=1s \
         --set restore.enabled=true,restore.identitySecret=k",
        &[
            "=s3://b/p?region=r&encrypt-to=age1a&encrypt-to=age1b,/backups/db-dolmen?encrypt-to=age1a&encrypt-to=age1b\"",
            "--restore-from=s3://b/p?region=r&identity=/etc/dolmen/restore/identity\"",
            "--backup-drill-schedule=@weekly",
            "secretRef:",
            "claimName: \"c\"",
        ],
    ),
    (
        "--set backup.claimName=c,backup.interval=1h,restore.enabled=true",
        &["--restore-from=/backups/db-dolmen\"", "--backup-interval=1h"],
    ),
    (
        "--set backup.claimName=c,restore.enabled=true,restore.to=rev:42,restore.timeline=ab",
        &["--restore-from=/backups/db-dolmen?timeline=ab&to=rev:42\""],
    ),
    ("--set auth.usersSecret=c,auth.syncUsers=true,replicaCount=1", &["--initial-users-sync\n", "replicas: 1\n"]),
    ("--set restore.enabled=true,restore.url=gs://b/p", &["--restore-from=gs://b/p\"", "!--backup-repo"]),
    (
        "--set monitoring.serviceMonitor=true,monitoring.rules=true,monitoring.dashboard=true,monitoring.labels.release=p",
        &[
            "[__meta_kubernetes_namespace], replacement: etcd/$1/db-dolmen",
            "etcd_server_has_leader{job=\"etcd/shop/db-dolmen\"}",
            "\n    release: p\n",
            "dolmen_no_space{job=\\\\\\\"$cluster",
            "!{job=~\".*etcd.*\"",
        ],
    ),
    (
        "--set networkPolicy.enabled=true,antiAffinity=required,nodeSelector.a=b,tolerations[0].key=c,priorityClassName=d \
         --set imagePullSecrets[0].name=e,topologySpreadConstraints[0].maxSkew=1,affinity.nodeAffinity.f=g \
         --set podLabels.h=i,podAnnotations.j=k,serviceAccount.annotations.l=m,service.annotations.n=o,service.port=80 \
         --set extraArgs={--log-level=debug},extraEnv[0].name=P,extraVolumes[0].name=q,extraVolumeMounts[0].name=q \
         --set persistence.storageClass=-,persistence.labels.r=s,persistence.selector.matchLabels.t=u \
         --set podSecurityContext.runAsUser=null,image.repository=v,image.tag=w,fullnameOverride=x",
        &[
            "- podSelector: {}",
            "requiredDuringScheduling",
            "\n      nodeSelector:\n        a: b\n",
            "\n        nodeAffinity:\n",
            "\n            - \"--log-level=debug\"\n",
            "storageClassName: \"\"",
            "image: \"v:w\"",
            "serviceName: x-headless",
            "!runAsUser",
        ],
    ),
    (
        "--values deploy/helm/dolmen/values-bitnami.yaml --set replicas=5",
        &[
            "app.kubernetes.io/name: \"etcd\"",
            "--statefulset-peer-url=http://db-etcd-{ordinal}.db-etcd-headless.$(POD_NAMESPACE).svc.cluster.local:2380",
            "--statefulset-insecure-peers",
            "runAsUser: 1001",
            "!podSelector: {}",
        ],
    ),
];

/// Arguments that must be refused, and a word of the error.
const REFUSED: &[(&str, &str)] = &[
    ("--set replicaCount=3,replicas=5", "replicaCount"),
    ("--set prefix=/a", "only a parent chart"),
    ("--set auth.syncUsers=true", "syncUsers"),
    ("--set restore.to=rev:1", "restore"),
    ("--set restore.enabled=true,restore.url=s3://b?to=rev:1,restore.to=rev:2", "also in the URL"),
    ("--set tls.client.secret=a", "secret"),
    ("--set replicas=16", "replicas"),
    ("--set-json podAnnotations.id=1234567890123456789", "podAnnotations"),
    ("--values deploy/helm/dolmen/values-bitnami.yaml", "replicas"),
    ("--set tls.client.requireCertificates=true", "requireCertificates"),
    ("--set tls.client.secretName=a,tls.client.issuerRef.name=b", "issuerRef"),
    ("--set tls.peer.issuerRef.kind=Issuer", "name"),
    ("--set tls.client.issuerRef.name=a,tls.peer.issuerRef.name=a,tls.peer.issuerRef.kind=Issuer", "different issuers"),
    ("--set tls.peer.insecure=true,tls.peer.secretName=a", "secretName"),
    ("--set backup.url=/backups", "url"),
    ("--set backup.keep=daily=3", "keep"),
    ("--set backup.claimName=c,backup.interval=1h,backup.schedule=@daily", "interval"),
    ("--set restore.enabled=true", "url"),
    ("--set restore.url=s3://b/p", "url"),
    ("--set restore.enabled=true,backup.claimName=c,backup.encryptTo={age1a}", "identitySecret"),
    ("--set monitoring.rules=true", "serviceMonitor"),
    ("--set extraArgs={--initial-cluster-state=new}", "extraArgs"),
    ("--set podLabels.app\\.kubernetes\\.io/name=a", "app.kubernetes.io/name"),
    ("--set fullnameOverride=a-name-of-fifty-three-characters-is-one-too-many-here", "at most 52"),
    ("--set-json image.tag=1.10", "tag"),
    ("--set restore.enabled=true,backup=null", "backup"),
    ("--set monitoring.rules=true,monitoring.serviceMonitor=null", "serviceMonitor"),
    ("--set backup.claimName=c,backup.interval=daily", "backup.interval"),
    ("--set backup.claimName=c,backup.interval=0s", "backup.interval"),
    ("--set backup.claimName=c,backup.rpo=10", "backup.rpo"),
    ("--set backup.claimName=c,backup.keep=7d", "backup.keep"),
    ("--set backup.claimName=c,backup.keep=max-bytes=1GiB", "backup.keep"),
    ("--set backup.claimName=c,backup.drillSchedule=weekly", "backup.drillSchedule"),
    (r#"--set backup.claimName=c --set-json backup.schedule="0\u002024\u0020*\u0020*\u0020*""#, "backup.schedule"),
    ("--set backup.claimName=c,restore.enabled=true,restore.to=yesterday", "restore.to"),
    (r#"--set-json extraArgs=["--log-level\u0020debug"]"#, "--flag=value"),
    ("--set extraEnv[0].name=ETCD_DATA_DIR,extraEnv[0].value=/a", "ETCD_DATA_DIR"),
];

/// The values that mean "none" if they are left empty. All others then have their defaults.
const REMOVABLE: [&str; 5] =
    ["resources", "podSecurityContext", "securityContext", "networkPolicy.clients", "podDisruptionBudget.enabled"];

/// Turns on the templates that read the remaining defaults.
const OPTIONAL_PARTS: [&str; 2] = ["monitoring.serviceMonitor=true", "auth.jwt.secretName=a"];

/// As [`RENDERINGS`], for [`TWO_ALIASES`]. An alias is no part of any name.
const ALIAS_RENDERINGS: &[(&str, &[&str])] = &[
    ("--set locks.enabled=false", &["serviceName: db-dolmen-headless"]),
    ("--set locks.nameOverride=locks", &["serviceName: db-dolmen-headless", "serviceName: db-locks-headless"]),
];

/// As [`REFUSED`], for [`TWO_ALIASES`].
const ALIASES_REFUSED: &[(&str, &str)] = &[
    ("", "nameOverride"),
    ("--set locks.fullnameOverride=a,settings.fullnameOverride=b", "app.kubernetes.io/name=dolmen"),
    ("--set locks.nameOverride=locks,locks.fullnameOverride=db-dolmen", "the name db-dolmen"),
];

/// The end of a Service's selector that has no component.
const OLD_SELECTOR: &str = "instance: \"db\"\n  ports:";

/// As [`RENDERINGS`], for [`PARENT`].
const PARENT_RENDERINGS: &[(&str, &[&str])] = &[
    ("-f xtask/testdata/apisix.yaml", &["cluster.local:2379/routes 20 false", "component: etcd\n  ports:"]),
    ("-f xtask/testdata/milvus.yaml", &["5 of etcd in cluster.local:2379", "replicas: 5\n", "name: db-etcd-headless"]),
    ("-f xtask/testdata/mayastor.yaml --set global.storageClass=g", &["local true Delete", "ClassName: \"local\""]),
    (
        "--set global.imageRegistry=r.example,global.imagePullSecrets={a,b},etcd.imagePullSecrets[0].name=b \
         --set global.defaultStorageClass=c,global.compatibility.openshift.adaptSecurityContext=force",
        &["\"r.example/dolmen/etcd:", r#"[{"name":"b"},{"name":"a"}]"#, "storageClassName: \"c\"", "!runAsUser"],
    ),
    ("--set global.imageRegistry=r.example,etcd.image.repository=own.example/b", &["\"own.example/b:"]),
    ("--set global.imageRegistry=r.example,etcd.image.repository=a/b", &["\"r.example/a/b:"]),
    ("--set global.imageRegistry=r.example/a,etcd.image.repository=r.example/a/b", &["\"r.example/a/b:"]),
    (
        "-f xtask/testdata/bitnami-8.yaml --set etcd.persistence.size=8192Mi,global.storageClass=g",
        &[OLD_SELECTOR, "!component: etcd\n  ports:", "replicas: 5\n", "!storageClassName"],
    ),
    ("-f xtask/testdata/bitnami-8.yaml --set global.installed.StatefulSet=null", &[OLD_SELECTOR]),
    ("--set etcd.selectComponent=false", &[OLD_SELECTOR]),
];

/// Values that [`PARENT`] must refuse over an installed release, and a word of the error.
const PARENT_REFUSED: &[(&str, &str)] = &[
    ("etcd.autoCompactionMode=revision", "autoCompactionMode"),
    ("etcd.auth.rbac.create=true", "auth.usersSecret"),
    ("etcd.auth.rbac.rootPassword=a", "rootPassword"),
    ("etcd.auth.tls.enabled=true", "tls.client"),
    ("etcd.persistence.enabled=false", "enabled"),
    ("etcd.selectComponent=true", "selector cannot change"),
    ("etcd.persistence.size=9Gi", "data-db-etcd-4 -p"),
    ("etcd.persistence.storageClass=-", "persistence.storageClass cannot"),
    ("etcd.persistence.labels.a=b", "persistence.labels cannot"),
    ("etcd.tls.peer.insecure=false", "peer URLs cannot"),
    ("etcd.clusterDomain=example.org", "peer URLs cannot"),
    ("global.installed.StatefulSet.spec.podManagementPolicy=OrderedReady", "podManagementPolicy cannot"),
    ("global.installed.StatefulSet.status.updateRevision=new", "rollout status statefulset db-etcd"),
    ("etcd.persistence.size=9Gi", "replicas=null"),
    ("global.installed.StatefulSet.spec.volumeClaimTemplates=null", "exactly one claim"),
    (
        "global.installed.StatefulSet.spec.template.spec.containers[0].lifecycle.preStop.exec.command={/etcd/prestop.sh}",
        "removeMemberOnContainerTermination",
    ),
];

/// Runs `cargo xtask chart` with the given arguments.
pub fn run(arguments: &[String]) -> Result {
    match arguments {
        [] => run::write(&run::root().join(MANIFEST), &manifest()?).and_then(|()| check()),
        [flag] if flag == "--check" => check(),
        _ => Err("the only argument is --check".into()),
    }
}

/// Checks that Helm is installed; the error says where to get it.
pub fn check_helm() -> Result {
    let found = run::text(Command::new("helm").arg("version"));
    found.map(drop).map_err(|_| "helm is missing: conda-forge's package kubernetes-helm has it".into())
}

/// Runs all tests of the chart.
pub fn check() -> Result {
    let mut outcomes = vec![helm(&format!("lint --strict {CHART}")).map(drop), is_current(), renders_as_copy()];
    outcomes.extend(empty_values_have_defaults()?);
    outcomes.extend(ALIAS_RENDERINGS.iter().map(|(arguments, expected)| renders(TWO_ALIASES, arguments, expected)));
    outcomes.extend(ALIASES_REFUSED.iter().map(|(arguments, word)| refuses(TWO_ALIASES, arguments, word)));
    outcomes.extend(RENDERINGS.iter().map(|(arguments, expected)| renders(CHART, arguments, expected)));
    outcomes.extend(REFUSED.iter().map(|(arguments, word)| refuses(CHART, arguments, word)));
    outcomes.extend(PARENT_RENDERINGS.iter().map(|(arguments, expected)| renders(PARENT, arguments, expected)));
    let over_installed = |value| format!("-f xtask/testdata/bitnami-8.yaml --set {value}");
    outcomes.extend(PARENT_REFUSED.iter().map(|(value, word)| refuses(PARENT, &over_installed(value), word)));
    let failed = outcomes.iter().filter(|outcome| outcome.is_err()).count();
    run::count((outcomes.len() - failed) as u64, failed as u64);
    plan::all(outcomes)
}

fn helm(arguments: &str) -> Result<String> {
    run::text(Command::new("helm").args(arguments.split_whitespace()).current_dir(run::root()))
}

fn template(chart: &str, arguments: &str) -> Result<String> {
    helm(&format!("template db {chart} --namespace shop {arguments}"))
}

fn renders(chart: &str, arguments: &str, expected: &[&str]) -> Result {
    let rendering = template(chart, arguments)?;
    let table = run::read(&run::root().join(FLAGS))?;
    let mut flags = rendering.lines().filter_map(|line| {
        let flag = line.trim().strip_prefix("- ")?.trim_matches('"').strip_prefix("--")?;
        flag.split('=').next()
    });
    if let Some(flag) = flags.find(|flag| !table.contains(&format!("\"{flag}\""))) {
        return Err(format!("with `{arguments}`, the chart gives --{flag}, which is not in {FLAGS}"));
    }
    plan::all(expected.iter().map(|text| match text.strip_prefix('!') {
        Some(text) if rendering.contains(text) => Err(format!("with `{arguments}`, the rendering has {text:?}")),
        None if !rendering.contains(text) => Err(format!("with `{arguments}`, the rendering lacks {text:?}")),
        _ => Ok(()),
    }))
}

fn refuses(chart: &str, arguments: &str, word: &str) -> Result {
    match template(chart, arguments) {
        Ok(_) => Err(format!("the chart accepts `{arguments}`")),
        // The error begins with the command line, which has the word too.
        Err(why) if why.split_once("Error: ").is_some_and(|(_, said)| said.contains(word)) => Ok(()),
        Err(why) => Err(format!("the error does not name {word}: {why}")),
    }
}

/// `cp -r` keeps links, so any link out of the chart's folder breaks.
fn renders_as_copy() -> Result {
    let scratch = Scratch::new("chart")?;
    run::run(Command::new("cp").arg("-r").arg(run::root().join(CHART)).arg(&scratch.dir))?;
    let values = "--set=monitoring.serviceMonitor=true,monitoring.rules=true,monitoring.dashboard=true";
    run::text(Command::new("helm").args(["template", "db", values]).arg(scratch.dir.join("dolmen"))).map(drop)
}

/// Leaves each section and value of `values.yaml` empty in turn.
fn empty_values_have_defaults() -> Result<Vec<Result>> {
    let values = run::read(&run::root().join(CHART).join("values.yaml"))?;
    let is_within = |path: &str, section: &str| format!("{path}.").starts_with(&format!("{section}."));
    let mut renderings = BTreeMap::new();
    let mut outcomes = Vec::new();
    for path in value_paths(&values).iter().filter(|path| !REMOVABLE.iter().any(|section| is_within(path, section))) {
        let others = OPTIONAL_PARTS.iter().filter(|part| !is_within(&part.replace('=', "."), path));
        let others = others.map(|part| format!("--set={part} ")).collect::<String>();
        let expected = renderings.entry(others.clone()).or_insert_with(|| template(CHART, &others)).clone()?;
        outcomes.push(template(CHART, &format!("{others} --set={path}=null")).and_then(|rendering| {
            if rendering == expected { Ok(()) } else { Err(format!("an empty {path} does not give its default")) }
        }));
    }
    Ok(outcomes)
}

/// The keys of a YAML file with two spaces for each level, such as `tls.client`.
fn value_paths(yaml: &str) -> Vec<String> {
    let (mut paths, mut keys) = (Vec::new(), Vec::new());
    for (start, _) in yaml.lines().filter_map(|line| line.split_once(':')) {
        let key = start.trim_start();
        if key.chars().all(|character| character.is_ascii_alphanumeric()) {
            keys.truncate((start.len() - key.len()) / 2);
            keys.push(key);
            paths.push(keys.join("."));
        }
    }
    paths
}

/// The default rendering, without its namespace and without what only Helm needs.
fn manifest() -> Result<String> {
    let rendering = helm(&format!("template dolmen {CHART} --namespace shop --set fullnameOverride=dolmen"))?;
    let dropped = ["# Source: ", "namespace: \"shop\"", "helm.sh/", "app.kubernetes.io/managed-by: "];
    let is_kept = |line: &&str| !line.is_empty() && !dropped.iter().any(|start| line.trim_start().starts_with(start));
    Ok(rendering.lines().filter(is_kept).fold(HEADER.to_owned(), |text, line| text + line + "\n"))
}

fn is_current() -> Result {
    let manifest = manifest()?;
    if manifest.contains("shop") {
        return Err(format!("{MANIFEST} would work in one namespace only"));
    }
    let tag_end = concat!("-dolmen.", env!("CARGO_PKG_VERSION"), "\"");
    if !manifest.contains(tag_end) {
        return Err(format!("{CHART}/Chart.yaml: appVersion is not the tag of this version's image"));
    }
    if run::read(&run::root().join(MANIFEST))? != manifest {
        return Err(format!("{MANIFEST} is out of date: run `cargo xtask chart`"));
    }
    Ok(())
}
