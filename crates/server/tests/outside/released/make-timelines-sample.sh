#!/usr/bin/env bash
# Makes a backup repository with three timelines, a choice and labels, with the binary of a release. timelines.rs opens it.
#
#     make-timelines-sample.sh DOLMEN OUTPUT.tar.gz
set -euo pipefail
dolmen=$(realpath "$1") output=$(realpath "$2")
folder=$(mktemp -d)
cd "$folder"
member=
trap 'kill "$member" 2>/dev/null || true; rm -rf "$folder"' EXIT

# Sockets and the repository are named through the current folder, so no address or path of this machine is stored.
repo=/proc/self/cwd/repository
identity=(--name m1 --initial-advertise-peer-urls unix://peer:0 --initial-cluster m1=unix://peer:0)
export ETCDCTL_ENDPOINTS=unix://client:0 ETCDCTL_DIAL_TIMEOUT=30s ETCDCTL_COMMAND_TIMEOUT=30s
ctl() { "$dolmen" ctl "$@"; }
backup() { "$dolmen" utl backup --repo "$repo" "$@"; }

# Returns when the member has made its first base, so that what follows is in the archive.
start() {
    "$dolmen" serve "${identity[@]}" --data-dir "$1" --bcrypt-cost 4 --backup-repo "$repo" --backup-rpo 1h \
        --listen-client-urls unix://client:0 --advertise-client-urls unix://client:0 --listen-peer-urls unix://peer:0 \
        2>"$1.log" &
    member=$!
    until grep -q 'made a backup' "$1.log"; do
        kill -0 "$member"
        sleep 0.1
    done
}

# A clean stop writes the archive.
stop() {
    kill "$member"
    wait "$member" || true
}

# Leases and users change between the revisions of one segment.
start founded
ctl put /config open # revision 2
lease=$(ctl lease grant 900000000 | cut -d ' ' -f 2)
ctl user add root:root
ctl user grant-role root root
ctl user add early:password
ctl auth enable
export ETCDCTL_USER=root:root
ctl put /leased held --lease "$lease" # revision 3
ctl user delete early
ctl user add late:password
ctl lease revoke "$lease" # revision 4
ctl put /config mistake
ctl backup now --label released
ctl put /config labelled # revision 6
ctl backup now --label kept
ctl put /config founded
ctl backup now
stop
backup release released

backup restore --to-rev 3 --data-dir restored "${identity[@]}"
start restored
ctl put /config restored
ctl user add last:password
stop
backup timeline choose "$(backup restore --plan -w json | grep -oP '"timeline":"\K\w+')"

backup restore --practice --data-dir practice "${identity[@]}"
start practice
ctl put /config practice
stop

backup timeline list
tar --sort=name --owner=0 --group=0 --numeric-owner -cf - repository | gzip -9 -n >"$output"
