#!/usr/bin/env bash
# Makes the directories of a member and of its client shadow, which has a gap and was killed, the shadow's backups, and
# the record by which commands find it. shadow.rs opens them. Needs root.
#
#     make-client-shadow-sample.sh DOLMEN OUTPUT.tar.gz
set -euo pipefail
dolmen=$(realpath "$1") output=$(realpath "$2")
folder=$(mktemp -d)
cd "$folder"

"$dolmen" serve --name m1 --data-dir data \
    --listen-client-urls unix://client:0 --advertise-client-urls unix://client:0 --listen-peer-urls unix://peer:0 \
    --initial-advertise-peer-urls unix://peer:0 --initial-cluster m1=unix://peer:0 2>member.log &
member=$!
trap 'kill "$member" "${shadow-}" 2>/dev/null || true; rm -rf "$folder"' EXIT

# This folder stands for the machine's files.
export DOLMEN_HOST_ROOT=host
mkdir -p host/run
export ETCDCTL_ENDPOINTS=unix://client:0 ETCDCTL_DIAL_TIMEOUT=30s ETCDCTL_COMMAND_TIMEOUT=30s
ctl() { "$dolmen" ctl "$@"; }
catch_up() { until ETCDCTL_ENDPOINTS=http://127.0.0.1:12397 ctl get /key; do sleep 1; done; }
follow() {
    "$dolmen" shadow --data-dir shadow -- --listen-client-urls http://127.0.0.1:12397 \
        --backup-repo /proc/self/cwd/backups --backup-rpo 1s 2>>shadow.log &
    shadow=$!
    catch_up
}
wait_for_backup() { until "$dolmen" restore --repo /proc/self/cwd/backups --at "rev:$1" --plan; do sleep 1; done; }

ctl put /deleted precious # revision 2
follow
wait_for_backup 2
kill "$shadow"
wait "$shadow" || true
ctl del /deleted
ctl put /key unseen
ctl compact 4
follow
wait_for_backup 4
ctl put /key watched
catch_up
wait_for_backup 5
kill -9 "$shadow"
wait "$shadow" || true
ctl put /key missed
kill "$member"
wait "$member" || true
# Zeros become holes, which take no space in the archive.
find . -type f -size +1M -exec sh -c 'cp -p --sparse=always "$1" sparse && mv sparse "$1"' - {} \;
tar --sparse --sort=name --owner=0 --group=0 --numeric-owner -cf - backups data host shadow | gzip -9 -n >"$output"
