#!/usr/bin/env bash
# Makes a snapshot of etcd with two undo runs of a release that read etcd's own revisions: a finished one, and an
# unfinished one of two namespaces. etcd_undo.rs restores it.
#
#     make-revision-undo-sample.sh DOLMEN ETCD OUTPUT.tar.gz
set -euo pipefail
dolmen=$(realpath "$1") etcd=$(realpath "$2") output=$(realpath "$3")
folder=$(mktemp -d)
cd "$folder"

"$etcd" --name m1 --data-dir data \
    --listen-client-urls unix://client:0 --advertise-client-urls unix://client:0 --listen-peer-urls unix://peer:0 \
    --initial-advertise-peer-urls unix://peer:0 --initial-cluster m1=unix://peer:0 2>member.log &
member=$!
trap 'kill "$member" 2>/dev/null || true; rm -rf "$folder"' EXIT

export ETCDCTL_ENDPOINTS=unix://client:0 ETCDCTL_DIAL_TIMEOUT=30s ETCDCTL_COMMAND_TIMEOUT=30s
ctl() { "$dolmen" ctl "$@"; }
undo() { ctl undo "$@" --apply --plan-hash "$(ctl undo "$@" | grep -oP -- '--plan-hash \K\w+')"; }

ctl put /finished restored
ctl put /registry/secrets/a/small value
ctl put /registry/secrets/b/large "$(printf 'v%.0s' {1..9000})"
ctl put /registry/secrets/c/other value # revision 5
ctl del --prefix /

undo --at rev:5 /finished
# This run cannot write the large value.
undo --at rev:5 --namespace a --namespace b --wait 0s --watch 0s --max-request-bytes 4000 || [ $? -eq 3 ]
ctl undo list -w json
ctl snapshot save snapshot.db

kill "$member"
wait "$member" || true
tar --sparse --sort=name --owner=0 --group=0 --numeric-owner -cf - snapshot.db | gzip -9 -n >"$output"
