#!/usr/bin/env bash
# Makes a data directory of etcd with two undo runs of deletions that were found in etcd's own revisions: a finished
# one, and an unfinished one. etcd_undo.rs opens it.
#
#     make-deletion-undo-sample.sh DOLMEN ETCD OUTPUT.tar.gz
etcd=$(realpath "$2")
# shellcheck source-path=SCRIPTDIR source=common.sh
source "$(dirname "$0")/common.sh"

undo() { ctl undo "$@" --apply --plan-hash "$(ctl undo "$@" | grep -oP -- '--plan-hash \K\w+')"; }

start "$etcd" --data-dir data
ctl put /finished restored
ctl put /bulk/large "$(printf 'v%.0s' {1..9000})"
ctl put /bulk/small value
ctl del /finished # revision 5
undo --deletion 5
deletion=$(ctl del --prefix /bulk/ -w fields | sed -n 's/^"Revision" : //p')
# This run cannot write the large value.
undo --deletion "$deletion" --max-request-bytes 4000 || [ $? -eq 3 ]
ctl put /later value
ctl get --prefix dolmen/undo/
stop
pack data
