# shellcheck shell=bash
# What the scripts that make samples share. The first argument of each is the binary of a release, and the last one the
# archive to write. Sockets and files are named through the current folder, so no path of this machine is stored.
set -euo pipefail
dolmen=$(realpath "$1") output=$(realpath "${!#}")
folder=$(mktemp -d)
trap 'jobs -p | xargs -r kill -KILL 2>/dev/null || true; rm -rf "$folder"' EXIT
cd "$folder"

identity=(--name m1 --initial-advertise-peer-urls unix://peer:0 --initial-cluster m1=unix://peer:0)
sockets=(--listen-client-urls unix://client:0 --advertise-client-urls unix://client:0 --listen-peer-urls unix://peer:0)
export ETCDCTL_ENDPOINTS=unix://client:0 ETCDCTL_DIAL_TIMEOUT=60s ETCDCTL_COMMAND_TIMEOUT=60s

ctl() { "$dolmen" ctl "$@"; }

# Runs a server's command line as the samples' member, and waits until it serves.
start() {
    "$@" "${identity[@]}" "${sockets[@]}" 2>>member.log &
    member=$!
    ctl get none
}

stop() {
    kill "$member"
    wait "$member" || true
}

# Writes the archive with these files. Their zeros become holes, which take no space in it.
pack() {
    find "$@" -type f -size +1M -exec sh -c 'cp -p --sparse=always "$1" sparse && mv sparse "$1"' - {} \;
    tar --sparse --sort=name --owner=0 --group=0 --numeric-owner -cf - "$@" | gzip -9 -n >"$output"
}
