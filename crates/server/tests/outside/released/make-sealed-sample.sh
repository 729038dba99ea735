#!/usr/bin/env bash
# Makes a data directory whose store has a sealed segment, with the binary of a release. samples.rs opens it.
#
#     make-sealed-sample.sh DOLMEN OUTPUT.tar.gz
set -euo pipefail
dolmen=$(realpath "$1") output=$(realpath "$2")
folder=$(mktemp -d)
cd "$folder"

"$dolmen" serve --name m1 --data-dir sealed --snapshot-count 20 --history-keep 0 \
    --listen-client-urls unix://client:0 --advertise-client-urls unix://client:0 --listen-peer-urls unix://peer:0 \
    --initial-advertise-peer-urls unix://peer:0 --initial-cluster m1=unix://peer:0 2>member.log &
member=$!
trap 'kill "$member" 2>/dev/null || true; rm -rf "$folder"' EXIT

export ETCDCTL_ENDPOINTS=unix://client:0 ETCDCTL_DIAL_TIMEOUT=30s ETCDCTL_COMMAND_TIMEOUT=30s
ctl() { "$dolmen" ctl "$@"; }

for value in old new; do
    for number in $(seq 10 39); do
        ctl put "/sealed/$number" "$value $number" >/dev/null
    done
done
ctl del /sealed/39 # revision 62
ctl put /sealed/10 newest

# Reclaiming the space of the old values rewrites the other records into a sealed segment.
ctl compact --physical 61
ctl defrag
ctl put /active value
ctl endpoint hashkv -w json

kill "$member"
wait "$member" || true
tar --sparse --sort=name --owner=0 --group=0 --numeric-owner -cf - sealed | gzip -9 -n >"$output"
