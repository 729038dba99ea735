//! Services as public guides and installers write them.

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};

use super::*;
use crate::certificates::missing_intermediate;

const UNIT: &str = "etc/systemd/system/store.service";

fn machine(files: &[(&str, &str)]) -> tempfile::TempDir {
    let root = tempfile::tempdir().unwrap();
    for (file, text) in files {
        let path = root.path().join(file);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }
    root
}

fn clusters(root: &Path) -> Vec<Cluster> {
    Host { root: root.display().to_string() }.search().into_iter().map(Result::unwrap).collect()
}

/// The members on a machine with these files.
fn members(files: &[(&str, &str)]) -> Vec<Local> {
    clusters(machine(files).path()).into_iter().filter_map(|cluster| cluster.member).collect()
}

#[test]
fn a_member_is_found_however_its_unit_starts_it() {
    for files in [
        &[(UNIT, "ExecStart=/opt/etcd \\\n# a comment\n  --name a")][..],
        &[(UNIT, "EnvironmentFile=/etc/%p.env\nExecStart=/opt/etcd"), ("etc/store.env", "ETCD_NAME='a'")],
        &[(UNIT, "Environment=\"ARGS=--name a\"\nExecStart=/usr/bin/dolmen serve $ARGS $UNSET")],
        &[(UNIT, "Environment=N=a\nExecStart=/bin/bash -c \"GOMAXPROCS=$(nproc) etcd --name=\\\"${N}\\\"\"")],
        &[(UNIT, "Environment=\"ARGS=--name a\"\nExecStart=/bin/sh -c 'mkdir -p /run/a && exec etcd ${ARGS}'")],
        &[(UNIT, "ExecStart=/opt/etcd --name b --config-file /etc/e.yml"), ("etc/e.yml", "name: a")],
        &[(UNIT, "ExecStart=/opt/run"), ("opt/run", "#!/bin/sh\nexec etcd \\\n --name=a")],
        &[
            ("lib/systemd/system/etcd@.service", "ExecStart=etcd --name %i"),
            ("etc/systemd/system/multi-user.target.wants/etcd@a.service", ""),
        ],
        &[(UNIT, "ExecStart=etcd --name b"), ("etc/etcd.env", "ETCD_NAME=a")],
    ] {
        let names: Vec<String> = members(files).iter().map(|member| member.flags["name"].clone()).collect();
        assert_eq!(names, ["a"], "{files:?}");
    }
}

#[test]
fn shadows_and_proxies_are_no_members() {
    let pod = "apiVersion: v1\nspec: {containers: [{command: [dolmen, shadow]}]}";
    assert!(members(&[("etc/kubernetes/manifests/shadow.yaml", pod)]).is_empty());
    for command in ["dolmen shadow", "etcd grpc-proxy start", "etcdctl snapshot save a"] {
        assert!(members(&[(UNIT, &format!("ExecStart={command}"))]).is_empty(), "{command}");
    }
}

#[test]
fn a_job_that_names_a_folder_etcd_is_no_member() {
    for line in ["OLD=$(find /backup/etcd -mtime +7) && rm $OLD", "OLD=`find /backup/etcd -mtime +7 | sort`"] {
        assert!(members(&[(UNIT, &format!("ExecStart=/bin/sh -c '{line}'"))]).is_empty(), "{line}");
        assert!(members(&[(UNIT, "ExecStart=/job"), ("job", &format!("#!/bin/sh\n{line}\n"))]).is_empty(), "{line}");
    }
}

#[test]
fn ineffective_unit_file_lines_are_reported() {
    let unit = "EnvironmentFile=/e\nExecStart=etcd --name a\n  --data-dir /d";
    let found = members(&[(UNIT, unit), ("e", "export ETCD_DEBUG=1\nETCD_LISTEN_PEER_URL=a\nETCD_WAL_DIR=/w # fast")]);
    let said = format!("{:?}", found[0].mistakes);
    for words in ["ends before --data-dir", "export ETCD_DEBUG", "means ETCD_LISTEN_PEER_URLS", "after ETCD_WAL_DIR"] {
        assert!(said.contains(words), "{said}");
    }
}

#[test]
fn a_credential_is_read_from_its_source() {
    for key in ["/run/credentials/store.service/key", "%d/key", "${CREDENTIALS_DIRECTORY}/key"] {
        let unit = format!("LoadCredential=key:/etc/server.key\nExecStart=etcd --key-file={key}");
        let found = members(&[(UNIT, &unit)]);
        assert!(found[0].flag("key-file").ends_with("/etc/server.key"), "{key}: {found:?}");
        assert!(found[0].credentials.contains("key-file"), "{key}");
    }
}

#[test]
fn a_path_that_only_systemd_knows_is_not_guessed() {
    let found = members(&[(UNIT, "ExecStart=etcd --key-file=%h/key --data-dir=${STATE_DIRECTORY}")]);
    assert_eq!(found[0].unresolved, ["data-dir", "key-file"]);
    assert_eq!((found[0].path("key-file"), found[0].path("data-dir")), (None, None));

    let found = members(&[(UNIT, "ExecStart=etcd --data-dir $STATE_DIRECTORY --client-cert-auth $UNSET --name a")]);
    assert_eq!(found[0].unresolved, ["data-dir"]);
    assert_eq!((found[0].path("data-dir"), found[0].flag("client-cert-auth")), (None, "true"));
}

#[test]
fn variables_reach_the_member_as_they_do_under_systemd() {
    for files in [
        &[(UNIT, "EnvironmentFile=/e\nExecStart=etcd $ARGS"), ("e", "ARGS=\"\n  --debug\n  --name=a\n\"")][..],
        &[(UNIT, "EnvironmentFile=/e\nExecStart=etcd"), ("e", "ETCD_NAME=a\nNOTE='\nETCD_NAME=b\n'")],
        &[
            (UNIT, "EnvironmentFile=/e/*.env\nExecStart=etcd"),
            ("e/1.env", "ETCD_NAME=b"),
            ("e/2.env", "ETCD_NAME=a"),
            ("e/3.old", "ETCD_NAME=c"),
        ],
        &[(UNIT, "Environment=ETCD_NAME=a 'NOTE=\"b'\nUnsetEnvironment=ETCD_NAME=b\nExecStart=etcd")],
        &[(UNIT, "Environment=ARGS=--name=b\nUnsetEnvironment=ARGS\nExecStart=etcd --name=a $ARGS")],
        &[(UNIT, "Environment=ETCD_NAME=b\nExecStart=/usr/bin/env ETCD_NAME=a etcd")],
    ] {
        let found = members(files);
        assert_eq!((found[0].flag("name"), &found[0].doubts[..]), ("a", &[][..]), "{files:?}");
    }
}

#[test]
fn settings_that_may_not_be_the_members_have_a_doubt() {
    const OWN: &str = "etc/systemd/system/dolmen.service";
    const READS: &str = "EnvironmentFile=/etc/default/dolmen\nExecStart=/usr/bin/dolmen serve";
    for (more, file, words) in [
        ("", "", None),
        ("ExecStart=/usr/bin/ionice -c2 /usr/bin/dolmen serve", "", None),
        ("EnvironmentFile=-/absent/*", "", None),
        ("EnvironmentFile=/file", "ETCD_DATA_DIR=\"/data", Some("never closed")),
        ("EnvironmentFile=-/file", "ETCD_DATA_DIR=/data\0", Some("not UTF-8")),
        ("EnvironmentFile=/absent", "", Some("does not exist")),
        ("EnvironmentFile=-%h/file", "", Some("only systemd knows")),
        ("EnvironmentFile=\nEnvironmentFile=/file", "", Some("does not read")),
        ("ExecStart=/file", "#!/bin/sh\nexec dolmen serve --data-dir $HOME", Some("other settings")),
        ("ExecStart=/file", "#!/bin/sh\n. /more\nexec etcd --name=a", Some("other settings")),
    ] {
        let unit = format!("{READS}\n{more}");
        let found = members(&[(OWN, &unit), ("etc/default/dolmen", "ETCD_NAME=a"), ("file", file)]);
        let doubts = found[0].doubts.join("\n");
        assert!(words.map_or(doubts.is_empty(), |words| doubts.contains(words)), "{more}: {doubts}");
    }
}

/// The member of a unit that has settings in a file, and starts `command`. `/wrapper` is a script with these lines.
fn wrapped(command: &str, lines: &str) -> Local {
    let unit = format!("EnvironmentFile=/etc/default/dolmen\nExecStart={command}");
    let settings = ("etc/default/dolmen", "ETCD_NAME=a\nETCD_DATA_DIR=data\nARGS=--name=b");
    members(&[("etc/systemd/system/dolmen.service", &unit), settings, ("wrapper", &format!("#!/bin/sh\n{lines}\n"))])
        .remove(0)
}

#[test]
fn a_wrapper_that_only_prepares_the_environment_leaves_no_doubt() {
    for (command, lines, name) in [
        ("/wrapper", "export TZ=UTC\nexec /usr/bin/dolmen serve --name=b", "b"),
        ("/wrapper", "export TZ=UTC # local time\nexec /usr/bin/dolmen serve", "a"),
        ("/wrapper", "set -euo pipefail\nulimit -n 65536\nexport GOMAXPROCS=$(nproc)\nexec etcd", "a"),
        ("/wrapper $ARGS", "TZ='a; b'\nexport TZ\nexec etcd \"$@\" >>/log 2>&1", "b"),
        ("/wrapper serve", "mkdir -p \"$ETCD_DATA_DIR\"\nexec dolmen \"$@\"", "a"),
        ("/wrapper", "export ETCD_NAME=b\nexec etcd", "b"),
        ("/wrapper", "ulimit -n 65536 || true\nexport TZ=UTC\nexec nice -n -5 etcd", "a"),
        ("/wrapper", "if [ ! -d /run/a ]; then\n  mkdir /run/a\nfi\ncd /srv || exit 1\nexec etcd --name=b", "b"),
        ("/wrapper", "exec etcd $ARGS", "b"),
        ("/wrapper", "etcd --version >/dev/null || exit 1\necho \"ETCD_NAME=${ETCD_NAME}\"\nexec etcd", "a"),
        ("/wrapper", "exec env -u http_proxy TZ=UTC etcd", "a"),
        ("/wrapper", "exec > >(logger -t etcd) 2>&1\netcd --version\nexec etcd", "a"),
        ("/wrapper", "unset HTTP_PROXY https_proxy 2>/dev/null\nexec etcd \"$@\"", "a"),
        ("/wrapper", "unset HTTP_PROXY\nsleep 1 &\nexec etcd --name=b", "b"),
        ("/wrapper", "test -e /direct && unset -v HTTP_PROXY\nexec etcd", "a"),
        ("/wrapper", "unset ETCD_NAME && exec etcd --name=b", "b"),
        ("/wrapper", "unset ETCD_NAME\nexport ETCD_NAME=b\nexec etcd", "b"),
        ("/wrapper", "/usr/bin/etcd --version\nexec etcd --name=b", "b"),
        ("/wrapper $ARGS", "etcd --version | head -n 1\nexec etcd \"$@\"", "b"),
        ("/wrapper $ARGS", "exec /opt/etcd \"$@\" 2>&1 | tee -a /log | logger --name=c", "b"),
        ("/wrapper", "# before \\\nexport ETCD_NAME=b\nexec etcd", "b"),
        ("/wrapper", "exec ionice -c2 -n 0 taskset -c 0,1 etcd \\\n  --name=b", "b"),
        ("/wrapper", "exec etcd --name=\"${ETCD_NAME}-1\"", "a-1"),
        ("/bin/sh -c 'export TZ=UTC; exec etcd --name=b'", "", "b"),
        ("/bin/sh -c 'etcd --version && exec etcd --name=b'", "", "b"),
    ] {
        let member = wrapped(command, lines);
        assert_eq!((member.flag("name"), &member.doubts[..]), (name, &[][..]), "{command}: {lines}");
    }
    let member = wrapped("/bin/sh -c 'cd /srv && exec etcd'", "");
    assert!(member.doubts.is_empty() && member.flag("data-dir").ends_with("/srv/data"), "{member:?}");
}

#[test]
fn a_script_with_one_literal_start_leaves_no_doubt_unless_it_names_an_essential_setting() {
    for (lines, flags) in [
        ("for name in http_proxy https_proxy; do unset $name; done", ""),
        ("unset $(env | grep -i _proxy | cut -d= -f1)", ""),
        ("unset ${!ETCDCTL_@}", ""),
        ("ETCD=/usr/bin/etcd\nfor name in A B; do unset $name; done", ""),
        ("ETCD_LOG_LEVEL=warn # ETCD_DATA_DIR comes from the unit", ""),
        ("[ -d \"$ETCD_DATA_DIR\" ] || { echo \"ETCD_DATA_DIR is missing\" >&2; exit 1; }", ""),
        ("etcd --version | head -n1\nfor name in A B; do unset $name; done", ""),
        ("ETCD_BIN=/usr/bin/etcd\n$ETCD_BIN --version", ""),
        ("if [ -d \"${ETCD_DATA_DIR}/member\" ]; then unset ETCD_INITIAL_CLUSTER_STATE; fi", ""),
        ("unset ${!ETCD_@}", "--data-dir /data"),
    ] {
        let member = wrapped("/wrapper", &format!("{lines}\nexec etcd --name=b {flags}"));
        assert_eq!((member.flag("name"), &member.doubts[..]), ("b", &[][..]), "{lines}");
    }
}

#[test]
fn a_script_with_several_starts_leaves_no_doubt_if_they_agree_on_the_essential_settings() {
    for (other, is_certain) in [
        ("if [ -e /new ]; then\nexec etcd --name=b --initial-cluster-state new\nfi", true),
        ("[ -x /opt/etcd ] && exec /opt/etcd --name b", true),
        ("# if [ -e /new ]; then exec etcd --name=c; fi\nsleep 1 &", true),
        ("PID=$(pgrep etcd || true)\nN=`ls /var/lib/etcd | wc -l`\nHERE=\"$(cd /opt && pwd)\"", true),
        ("exec 9>/lock\nsleep 1 &\necho 'ready; etcd starts'", true),
        ("if [ -e /new ]; then exec etcd --name=c; fi", false),
        ("if [ -e /new ]; then\nexec etcd --name=b --data-dir \"$OTHER\"\nfi", false),
        ("if [ -e /new ]; then\nexec etcd --name=b $MORE\nfi", false),
        ("case $(hostname) in\n  c) etcd --name=c; exit ;;\nesac", false),
        ("[ -e /new ] && exec \"$BIN\" --name=c", false),
        ("[ -e /new ] && exec /join --name=b", false),
    ] {
        let member = wrapped("/wrapper", &format!("{other}\nexec etcd --name=b"));
        assert_eq!((member.flag("name"), member.doubts.is_empty()), ("b", is_certain), "{other}");
    }
    for (other, is_certain) in [("exec /new/etcd \"$@\"", true), ("exec /new/etcd --data-dir $OTHER \"$@\"", false)] {
        let member = behind_script_named_etcd("/etcd", &format!("test -x /new/etcd && {other}\nexec /opt/etcd \"$@\""));
        assert_eq!(member.doubts.is_empty(), is_certain, "{other}");
    }
}

#[test]
fn a_literal_start_ends_with_its_command() {
    for (command, lines) in [
        ("/wrapper", "while true; do\n  etcd --name=b; sleep 1\ndone"),
        ("/wrapper", "etcd --cors='a&b' --name=b& wait"),
        ("/wrapper", "sleep 1 &\nexec etcd --name=b # --name=c"),
        ("/bin/sh -c 'etcd --name=b; logger --name=c'", ""),
        ("/bin/sh -c 'IP=$(hostname -i); exec etcd --cors $IP --name=b'", ""),
        ("/bin/sh -c 'sleep 1 & exec etcd $$ARGS'", ""),
        ("/bin/bash -ec 'exec etcd --name b --wal-dir /wal/etcd'", ""),
        ("/bin/sh -c 'sleep 1; ETCD_NAME=b etcd --cors $(hostname | cut -d. -f1) 2>&1 | logger -t etcd'", ""),
    ] {
        let member = wrapped(command, lines);
        assert_eq!((member.flag("name"), &member.doubts[..]), ("b", &[][..]), "{command}: {lines}");
    }
}

#[test]
fn arguments_that_a_shell_computes_are_not_taken_literally() {
    for (command, lines) in [
        ("/wrapper", "exec etcd --data-dir /data/`hostname`"),
        ("/wrapper", "exec etcd --data-dir ~/data"),
        ("/wrapper", "eval \"$(settings)\"\nexec etcd --name=b"),
        ("/wrapper", "sleep 1 &\nETCD_DISCOVERY_SRV=example.com exec etcd --name=b"),
        ("/bin/bash -e -c 'exec etcd --wal-dir /wal/etcd'", ""),
        ("/wrapper", "(cd /srv; etcd --name=b; exit)"),
        ("/bin/sh -c 'MORE=--data-dir=/other; exec etcd $MORE'", ""),
        ("/bin/sh -c 'exec etcd $(cat /more)'", ""),
    ] {
        assert!(!wrapped(command, lines).doubts.is_empty(), "{command}: {lines}");
    }
    assert_eq!(wrapped("/bin/sh -c 'exec etcd --wal-dir /`hostname`'", "").unresolved, ["wal-dir"]);
}

#[test]
fn a_container_has_a_doubt_unless_it_gets_the_variables_and_the_data_directory_of_its_unit() {
    for (options, is_certain) in [
        ("--env-file=/etc/etcd.env -v /data/a:/data/a:rw", true),
        ("-e ETCD_NAME --env ETCD_DATA_DIR --volume=/data:/data", true),
        ("--name etcd --env-file=/etc/etcd.env --mount type=bind,source=/data,target=/data", true),
        ("--name=store --env-file=/etc/etcd.env -v ${ETCD_DATA_DIR}:${ETCD_DATA_DIR}", true),
        ("--env-file /etc/etcd.env -v /srv/etcd:/data", false),
        ("--env-file=/etc/etcd.env --env-file=/more -v /data:/data", false),
        ("-e ETCD_DATA_DIR -v /data:/data", false),
        ("-e ETCD_NAME=b -e ETCD_DATA_DIR -v /data:/data", false),
    ] {
        let container = format!("/usr/bin/docker run {options} image /bin/etcd");
        let script = format!("#!/bin/sh\n{container} \\\n  \"$@\"\n");
        for command in ["/etcd", &container] {
            let unit = format!("EnvironmentFile=-/etc/etcd.env\nExecStart={command}");
            let settings = ("etc/etcd.env", "ETCD_NAME=a\nETCD_DATA_DIR=/data/a");
            let found = members(&[("etc/systemd/system/etcd.service", &unit), settings, ("etcd", &script)]);
            assert_eq!(found[0].doubts.is_empty(), is_certain, "{command}: {options}");
            assert_eq!(found[0].flag("name"), "a", "{command}: {options}");
        }
    }
}

#[test]
fn a_script_is_read_however_the_previous_one_names_it() {
    const INNER: &str = "#!/bin/sh\nexec /real/etcd --name=b \"$@\"\n";
    for (command, lines, inner, is_certain) in [
        ("/etcd", "exec etcd", "usr/local/bin/etcd", true),
        ("/etcd", "cd /opt\nexec ./etcd", "opt/etcd", true),
        ("/etcd", "export PATH=/opt:$PATH\nexec etcd", "opt/etcd", true),
        ("/etcd", "sleep 1 &\nexec etcd --log-level=warn", "usr/bin/etcd", true),
        ("/etcd", "exec /opt/run.sh \"$@\"", "opt/run.sh", true),
        ("/bin/sh -c 'exec etcd'", "", "usr/bin/etcd", true),
        ("etcd", "", "usr/bin/etcd", true),
        ("/etcd", "exec \"$(dirname \"$0\")/run.sh\" \"$@\"", "run.sh", false),
        ("/etcd", "exec /etcd", "unused", false),
        ("/usr/bin/ionice -c2 /opt/etcd", "", "opt/etcd", false),
    ] {
        let (unit, script) =
            (format!("EnvironmentFile=/etc/etcd.env\nExecStart={command}"), format!("#!/bin/sh\n{lines}\n"));
        let files = [
            ("etc/systemd/system/etcd.service", &*unit),
            ("etc/etcd.env", "ETCD_DATA_DIR=/data"),
            ("etcd", &script),
            (inner, INNER),
        ];
        let member = members(&files).remove(0);
        assert_eq!(member.doubts.is_empty(), is_certain, "{command}: {lines}");
        assert!(!is_certain || member.flag("name") == "b", "{command}: {lines}");
    }
}

/// The member of a unit that starts `command`. `/etcd` is a script with these lines.
fn behind_script_named_etcd(command: &str, lines: &str) -> Local {
    let unit = format!("Environment=ETCD_DATA_DIR=/data\nExecStart={command}");
    members(&[("etc/systemd/system/etcd.service", &unit), ("etcd", &format!("#!/bin/sh\n{lines}\n"))]).remove(0)
}

#[test]
fn a_script_named_etcd_that_passes_its_arguments_on_leaves_no_doubt() {
    for (lines, is_certain) in [
        ("ETCD_BIN=/opt/etcd\nexec \"$ETCD_BIN\" \"$@\"", true),
        ("for name in A B; do unset $name; done\nexec /opt/etcd \"$@\"", true),
        ("docker run --name=c -e ETCD_DATA_DIR \\\n  -v /data:/data:rw \\\n  image /bin/etcd \\\n  \"$@\"", true),
        ("docker run -v /data:/data2 -v /other:/data image /bin/etcd \"$@\"", false),
        ("docker run -e ETCD_DATA_DIR -v /data:/data image /bin/etcd --wal-dir /data/etcd \"$@\"", false),
        ("exec \"$ETCD_BIN\" --data-dir \"$OTHER\" \"$@\"", false),
        ("ETCD_DATA_DIR=/other\nexec \"$ETCD_BIN\" \"$@\"", false),
        ("set -- --name=c\nexec /opt/etcd \"$@\"", false),
    ] {
        let member = behind_script_named_etcd("/etcd --name=b", lines);
        assert_eq!((member.flag("name"), member.doubts.is_empty()), ("b", is_certain), "{lines}");
    }
}

#[test]
fn a_script_that_a_wrapper_starts_is_read_too() {
    let outer = "/bin/sh -c 'export TZ=UTC; exec /etcd'";
    let member = behind_script_named_etcd(outer, "export ETCD_NAME=b\nexec /opt/etcd \"$@\"");
    assert_eq!((member.flag("name"), &member.doubts[..]), ("b", &[][..]));
    assert!(!behind_script_named_etcd(outer, ". /more\nexec /opt/etcd \"$@\"").doubts.is_empty());
    assert!(!behind_script_named_etcd(outer, "exec /opt/etcd --data-dir \"/$(hostname)\" \"$@\"").doubts.is_empty());
    assert!(behind_script_named_etcd(outer, "BIN=/opt/etcd\nexec \"$BIN\" \"$@\"").doubts.is_empty());
}

#[test]
fn a_setting_that_a_wrapper_unsets_has_its_default() {
    let default = members(&[("etc/systemd/system/dolmen.service", "ExecStart=/usr/bin/etcd")]).remove(0);
    for lines in ["unset ETCD_NAME", "export ETCD_NAME=b\nunset -v TZ ETCD_NAME"] {
        let member = wrapped("/wrapper", &format!("{lines}\nexec etcd"));
        assert_eq!((member.flag("name"), &member.doubts[..]), (default.flag("name"), &[][..]), "{lines}");
    }
}

#[test]
fn a_wrapper_that_may_change_a_setting_has_a_doubt() {
    for lines in [
        "export ETCD_NAME=$(hostname)",
        "ETCD_NAME=b",
        "export $(cat /more)",
        "if [ -e /new ]; then\nexport ETCD_NAME=b\nfi",
        "test -e /new && export ETCD_NAME=b",
        "test -e /new ||\n  cd /srv",
        ": ${ETCD_NAME:=b}",
        "cd $HOME",
        "cd data",
        "export ETCD_NAME=b | cat",
        "tar -cf - /seed | (umask 077; cd /other; tar -xf -)",
        "H=$(hostname | cut -d. -f1) ETCD_NAME=b",
        "shopt -s lastpipe\necho b | cat|read ETCD_NAME",
        "cat /more | while read -r line; do export ETCD_NAME=b; done",
        "test -e /new && unset ETCD_DATA_DIR",
        "unset ETCD_DATA_DIR | cat",
        "unset ${!ETCD_*}",
        "set -- --name=b",
        "A=b . /more",
        "eval \"$(settings)\"",
    ] {
        assert!(!wrapped("/wrapper", &format!("{lines}\nexec etcd \"$@\"")).doubts.is_empty(), "{lines}");
    }
    for lines in [
        "ARGS=--name=c\nexec etcd $ARGS",
        "exec etcd $UNKNOWN",
        "exec docker run image etcd",
        "cat /more | xargs etcd",
        "etcd --version\nETCD_DATA_DIR=/other\nexec etcd --name=b",
        "test -e /new && ETCD_DATA_DIR=/other\nexec etcd --name=b",
        "test -e /new && unset ETCD_DATA_DIR\nexec etcd --name=b",
        "test -e /new && unset HTTP_PROXY \\\n  ETCD_DATA_DIR\nexec etcd --name=b",
        "unset ${!ETCD_@}\nexec etcd --name=b",
        "unset ${!ETCD@}\nexec etcd --name=b",
        "unset $(env | grep ^ETCD | cut -d= -f1)\nexec etcd --name=b",
        "for name in TZ ETCD_DATA_DIR; do unset $name; done\nexec etcd --name=b",
        "set -a\nETCD_WAL_DIR=/other\nexec etcd --name=b",
        "exec >/log etcd --name=c\nexec etcd",
        "unset ARGS\nexec etcd $ARGS",
        "exec nice chroot /jail etcd",
        "exec ionice -c2 env ETCD_DATA_DIR=/other etcd",
        "if [ -e /new ]; then\nexec etcd --name=b\nelse\nexec etcd --name=c\nfi",
    ] {
        assert!(!wrapped("/wrapper", lines).doubts.is_empty(), "{lines}");
    }
    let line = "/bin/sh -c 'unset HTTP_PROXY; ETCD_DATA_DIR=/other exec etcd $UNKNOWN'";
    assert!(wrapped(line, "").flag("data-dir").ends_with("/other"));
    let unit = ("etc/systemd/system/etcd.service", "ExecStart=/etcd --name=b");
    assert!(!members(&[unit, ("etcd", "#!/bin/sh\n. /more\nexec /opt/etcd \"$@\"\n")])[0].doubts.is_empty());
}

/// A certificate in PEM format, and the means to sign others with it.
fn certificate(name: &str, is_ca: bool, issuer: Option<&Issuer<KeyPair>>) -> (String, Issuer<'static, KeyPair>) {
    let (mut params, key) = (CertificateParams::new(["127.0.0.1".to_owned()]).unwrap(), KeyPair::generate().unwrap());
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = if is_ca { IsCa::Ca(BasicConstraints::Unconstrained) } else { IsCa::NoCa };
    let signed = issuer.map_or_else(|| params.self_signed(&key), |issuer| params.signed_by(&key, issuer));
    (signed.unwrap().pem(), Issuer::new(params, key))
}

const SECURED: &str = "ExecStart=etcd --listen-client-urls=https://127.0.0.1:2379 --trusted-ca-file=/pki/ca.crt \
    --cert-file=/pki/server.crt --peer-cert-file=/pki/peer.crt";

#[test]
fn a_member_is_verified_by_the_ca_that_signed_it_and_shown_a_certificate_that_it_trusts() {
    let (clients, of_clients) = certificate("clients", true, None);
    let (servers, of_servers) = certificate("servers", true, None);
    let peer = certificate("peer", false, Some(&of_clients)).0;
    for (issuer, servers_file, expected) in [
        (&of_clients, "pki/servers.crt", ["ca.crt", "server.crt"]),
        (&of_servers, "pki/servers.crt", ["servers.crt", "peer.crt"]),
        (&of_servers, "elsewhere/servers.crt", ["server.crt", "peer.crt"]),
    ] {
        let server = certificate("server", false, Some(issuer)).0;
        let root = machine(&[
            (UNIT, SECURED),
            ("pki/ca.crt", &clients),
            (servers_file, &servers),
            ("pki/server.crt", &server),
            ("pki/peer.crt", &peer),
        ]);
        let Connection { cacert, cert, .. } = &clusters(root.path())[0].connection;
        assert_eq!([cacert, cert].map(|path| unit::file_name(path)), expected);
    }
}

#[test]
fn an_intermediate_is_missing_only_if_it_completes_the_chain() {
    let (root, of_root) = certificate("root", true, None);
    let (intermediate, of_intermediate) = certificate("intermediate", true, Some(&of_root));
    let (separate, of_separate) = certificate("separate", true, None);
    let leaf = |issuer| certificate("server", false, Some(issuer)).0;
    for (server, expected) in [
        (leaf(&of_intermediate), Some("intermediate.pem")),
        (leaf(&of_intermediate) + &intermediate, None),
        (leaf(&of_separate), None),
    ] {
        let files = [("ca.crt", &*root), ("intermediate.pem", &intermediate), ("a.crt", &separate), ("own", &server)];
        let folder = machine(&files);
        let path = |name: &str| folder.path().join(name);
        assert_eq!(missing_intermediate(&path("own"), &path("ca.crt"), "127.0.0.1"), expected.map(path));
    }
}
