#!/usr/bin/env bash
# Makes the samples that samples.rs opens, with the binary of a release. Samples of a release are never made again.
#
#     make-samples.sh DOLMEN OUTPUT.tar.gz
set -euo pipefail
dolmen=$(realpath "$1") output=$(realpath "$2")
folder=$(mktemp -d)
cd "$folder"

# A key for these samples only.
recipient=age12y3lz5nt3pdvn45jesweqkqgx6zx8249feavunmqucwk75ulh44ql8jz3c
echo AGE-SECRET-KEY-1V9X966DSHRPCGUCL4ZVYTRG26LCDQ5U7HTQCU9HZF03SWWUPHY9SJKH2DC >age.key

# Sockets and repositories are named through the current folder, so no address or path of this machine is stored.
"$dolmen" serve --name m1 --data-dir data --bcrypt-cost 4 --snapshot-count 20 --max-txn-ops 4 \
    --listen-client-urls unix://client:0 --advertise-client-urls unix://client:0 --listen-peer-urls unix://peer:0 \
    --initial-advertise-peer-urls unix://peer:0 --initial-cluster m1=unix://peer:0 \
    --backup-repo "/proc/self/cwd/plain,/proc/self/cwd/encrypted?encrypt-to=$recipient" --backup-rpo 1s 2>member.log &
member=$!
trap 'kill "$member" 2>/dev/null || true; rm -rf "$folder"' EXIT

export ETCDCTL_ENDPOINTS=unix://client:0 ETCDCTL_DIAL_TIMEOUT=30s ETCDCTL_COMMAND_TIMEOUT=30s
ctl() { "$dolmen" ctl "$@"; }
revision() { ctl get none -w fields | sed -n 's/^"Revision" : //p'; }
plan_hash() { ctl undo "$@" | grep -oP -- '--plan-hash \K\w+'; }

ctl put /app/config v1 # revision 2
ctl put /app/config v2
ctl put /app/deleted gone # revision 4
ctl del /app/deleted
ctl put /app/leased held --lease "$(ctl lease grant 900000000 | cut -d ' ' -f 2)"
ctl put /private secret
ctl user add root:root
ctl user grant-role root root
ctl role add readers
ctl role grant-permission readers read /app/ --prefix
ctl user add reader:password
ctl user grant-role reader readers
ctl auth enable
export ETCDCTL_USER=root:root

# An undo run that has ended.
ctl put /finished restored
undo=(/finished --at "rev:$(revision)")
ctl del /finished
ctl undo "${undo[@]}" --apply --plan-hash "$(plan_hash "${undo[@]}")"

# One that is killed halfway. --max-txn-ops makes its steps small.
for number in $(seq 100 199); do
    ctl put "/bulk/$number" "value $number" >/dev/null
done
undo=(--prefix /bulk/ --at "rev:$(revision)")
ctl del --prefix /bulk/
mkfifo events
"$dolmen" ctl watch --prefix /bulk/ --rev $(($(revision) + 1)) >events &
watch=$!
"$dolmen" ctl undo "${undo[@]}" --apply --plan-hash "$(plan_hash "${undo[@]}")" &
run=$!
grep -q -m 1 /bulk/110 events
kill -KILL "$run" "$watch" || true
ctl undo list | grep 'not ended'

# From here on, only the history has the old values. The last write is in the archive and not in a base.
ctl compact --physical "$(revision)"
ctl defrag
ctl backup now --label sample
ctl put /app/archived late
for repository in plain encrypted; do
    until "$dolmen" utl backup --repo "$folder/$repository" ls -w json | grep -q "\"last\":$(revision)[,}]"; do
        sleep 1
    done
done
ctl endpoint hashkv -w json
ctl lease list
ctl undo list

kill "$member"
wait "$member" || true
# Zeros become holes, which take no space in the archive.
find . -type f -size +1M -exec sh -c 'cp -p --sparse=always "$1" sparse && mv sparse "$1"' - {} \;
tar --sparse --sort=name --owner=0 --group=0 --numeric-owner -cf - age.key data encrypted plain | gzip -9 -n >"$output"
