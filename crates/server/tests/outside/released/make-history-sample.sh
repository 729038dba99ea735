#!/usr/bin/env bash
# Makes a data directory with compressed and thinned history, and an undo run of version 3, with the binary of a release.
# history.rs opens it.
#
#     make-history-sample.sh DOLMEN OUTPUT.tar.gz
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
revision() { ctl get none -w fields | sed -n 's/^"Revision" : //p'; }
version_of() { od -A n -t u4 -j 8 -N 4 "$1" | tr -d ' '; }

ctl put /deleted "$(printf 'precious %.0s' {1..100})" # revision 2
ctl del /deleted

# The value of /busy/0 at revision r begins with r.
padding=$(printf 'padding %.0s' {1..40})
for number in $(seq 4 303); do
    { echo; printf "put /busy/%s \"$number $padding\"\n" {0..99}; printf '\n\n'; } | ctl txn >/dev/null
done
ctl compact --physical 303
until [ "$(version_of data/member/store/MANIFEST)" = 4 ]; do
    sleep 1
done
ctl defrag

# A prefix other than Kubernetes' default needs version 3 of the undo journal.
ctl put /other/configmaps/shop/settings restored
undo=(--namespace shop --etcd-prefix /other --at "rev:$(revision)")
ctl del /other/configmaps/shop/settings
ctl undo "${undo[@]}" --apply --plan-hash "$(ctl undo "${undo[@]}" | grep -oP -- '--plan-hash \K\w+')"
ctl get --prefix dolmen/undo/
ctl endpoint hashkv -w json
ctl history status -w json

kill "$member"
wait "$member" || true
grep -l DOLMENZD data/member/store/*.seg
tar --sparse --sort=name --owner=0 --group=0 --numeric-owner -cf - data | gzip -9 -n >"$output"
