#!/usr/bin/env bash
# Makes a data directory with a compressed block of authors and an open one, with the binary of a release. authors.rs
# opens it.
#
#     make-authors-sample.sh DOLMEN OUTPUT.tar.gz
set -euo pipefail
dolmen=$(realpath "$1") output=$(realpath "$2")
folder=$(mktemp -d)
cd "$folder"

start() {
    "$dolmen" serve --name m1 --data-dir data --bcrypt-cost 4 \
        --listen-client-urls unix://client:0 --advertise-client-urls unix://client:0 --listen-peer-urls unix://peer:0 \
        --initial-advertise-peer-urls unix://peer:0 --initial-cluster m1=unix://peer:0 2>member.log &
    member=$!
}
stop() {
    kill "$member"
    wait "$member" || true
}
trap 'kill "$member" 2>/dev/null || true; rm -rf "$folder"' EXIT

export ETCDCTL_ENDPOINTS=unix://client:0 ETCDCTL_DIAL_TIMEOUT=30s ETCDCTL_COMMAND_TIMEOUT=30s
ctl() { "$dolmen" ctl "$@"; }

start
ctl put /key anonymous
for user in root ada; do
    ctl user add "$user:$user"
    ctl user grant-role "$user" root
done
ctl auth enable
ctl --user ada:ada put /key first
stop

# A start compresses the open block.
start
export ETCDCTL_USER=root:root
ctl put /key leased --lease "$(ctl lease grant 10 | cut -d ' ' -f 2)"
while [ -n "$(ctl get /key)" ]; do
    sleep 1
done
ctl put /key last
ctl history /key
stop
# Zeros become holes, which take no space in the archive.
find . -type f -size +1M -exec sh -c 'cp -p --sparse=always "$1" sparse && mv sparse "$1"' - {} \;
tar --sparse --sort=name --owner=0 --group=0 --numeric-owner -cf - data | gzip -9 -n >"$output"
