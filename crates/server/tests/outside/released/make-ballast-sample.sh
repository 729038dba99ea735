#!/usr/bin/env bash
# Makes the data directory and the separate log directory of a member that was killed on a full disk. It has spent a part
# of the log's ballast, and that log has small segments. ballast.rs opens them. Needs root.
#
#     unshare --mount make-ballast-sample.sh DOLMEN OUTPUT.tar.gz
set -euo pipefail
dolmen=$(realpath "$1") output=$(realpath "$2")
folder=$(mktemp -d)
mkdir "$folder/disk"
mount -t tmpfs -o size=100m tmpfs "$folder/disk"
cd "$folder/disk"

"$dolmen" serve --name m1 --data-dir data --wal-dir log \
    --listen-client-urls unix://client:0 --advertise-client-urls unix://client:0 --listen-peer-urls unix://peer:0 \
    --initial-advertise-peer-urls unix://peer:0 --initial-cluster m1=unix://peer:0 2>../member.log &
member=$!
trap 'kill "$member" 2>/dev/null || true; cd /; umount --lazy "$folder/disk"; rm -rf "$folder"' EXIT

export ETCDCTL_ENDPOINTS=unix://client:0 ETCDCTL_DIAL_TIMEOUT=30s ETCDCTL_COMMAND_TIMEOUT=30s
ctl() { "$dolmen" ctl "$@"; }
ballasts() { stat --format '%n %s' data/member/store/spare log/spare.tmp; }

ctl put /before value
ballasts
# Ends when the disk is full.
cat /dev/zero >filler || true
for number in $(seq 10 29); do
    head -c 100000 /dev/zero | tr '\0' v | ctl put "/full/$number"
done
ctl endpoint hashkv -w json
kill -9 "$member"
wait "$member" || true
ballasts
tar --sparse --sort=name --owner=0 --group=0 --numeric-owner -cf - data log | gzip -9 -n >"$output"
