#!/usr/bin/env bash
# Makes data directories in which a restore, an import, an export in place or a revert was killed, before or after its
# commit. Each has the keys of `snapshot.db`. directories.rs opens them. Needs strace.
#
#     make-interrupted-sample.sh DOLMEN ETCD OUTPUT.tar.gz
etcd=$(realpath "$2")
# shellcheck source-path=SCRIPTDIR source=common.sh
source "$(dirname "$0")/common.sh"

committed=ffffffffffffffff-0000000000000000.wal

# Runs Dolmen, and kills it just before it renames the path in the first argument.
interrupt() {
    strace --follow-forks --output=/dev/null --trace-path="$1" --trace-path="$PWD/$1" --inject=/^rename:signal=KILL \
        "$dolmen" "${@:2}" || [ $? -eq 137 ]
    test -e "$1"
}

start "$etcd" --data-dir etcd
ctl put /deleted value
ctl put /key value
ctl del /deleted
ctl snapshot save snapshot.db
ctl endpoint hashkv -w json
stop
cp -a etcd imported
start "$dolmen" serve --data-dir imported
stop

restore=(utl snapshot restore snapshot.db "${identity[@]}")
interrupt restore-built/member.restoring/member "${restore[@]}" --data-dir restore-built
interrupt restore-committed/member/dolmen.replacing/new/snap \
    "${restore[@]}" --data-dir restore-committed --wal-dir restore-committed-log

import=(serve "${identity[@]}" "${sockets[@]}")
cp -a etcd import-built
interrupt import-built/member/wal/dolmen.replacing "${import[@]}" --data-dir import-built
cp -a etcd import-committed
interrupt "import-committed/member/wal/$committed/member.etcd" "${import[@]}" --data-dir import-committed

cp -a imported export-committed
interrupt export-committed/member/dolmen.replacing/member.dolmen utl export --in-place --data-dir export-committed
cp -a imported revert-committed
interrupt revert-committed/member/dolmen.replacing/member.dolmen utl revert-import --apply --data-dir revert-committed

pack snapshot.db restore-* import-* export-* revert-*
