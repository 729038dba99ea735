#!/usr/bin/env bash
# Makes a data directory with prefix quotas, a history without routine objects, and the undo of a namespace, with the binary
# of a release. space.rs opens it.
#
#     make-space-sample.sh DOLMEN OUTPUT.tar.gz
set -euo pipefail
dolmen=$(realpath "$1") output=$(realpath "$2")
folder=$(mktemp -d)
cd "$folder"

"$dolmen" serve --name m1 --data-dir data --snapshot-count 20 --history-max-bytes 1000000 \
    --listen-client-urls unix://client:0 --advertise-client-urls unix://client:0 --listen-peer-urls unix://peer:0 \
    --initial-advertise-peer-urls unix://peer:0 --initial-cluster m1=unix://peer:0 2>member.log &
member=$!
trap 'kill "$member" 2>/dev/null || true; rm -rf "$folder"' EXIT

export ETCDCTL_ENDPOINTS=unix://client:0 ETCDCTL_DIAL_TIMEOUT=30s ETCDCTL_COMMAND_TIMEOUT=30s
ctl() { "$dolmen" ctl "$@"; }

ctl quota set /few/ --keys 1
ctl quota set /small/ --bytes 200
ctl put /few/a 1
ctl put /registry/configmaps/shop/settings precious # revision 3
ctl del /registry/configmaps/shop/settings

# The first Events have revision 5.
padding=$(printf 'padding %.0s' {1..40})
for number in $(seq 100); do
    { echo; printf "put /registry/events/busy/$number-%s \"$padding\"\n" {0..99}; printf '\n\n'; } | ctl txn >/dev/null
    ctl del --prefix /registry/events/ >/dev/null
done
ctl compact --physical 204
until grep 'thinned out' member.log; do
    sleep 1
done
ctl defrag

undo=(--namespace shop --at rev:3)
ctl undo "${undo[@]}" --apply --plan-hash "$(ctl undo "${undo[@]}" | grep -oP -- '--plan-hash \K\w+')"
ctl endpoint hashkv -w json
ctl history status -w json

kill "$member"
wait "$member" || true
tar --sparse --sort=name --owner=0 --group=0 --numeric-owner -cf - data | gzip -9 -n >"$output"
