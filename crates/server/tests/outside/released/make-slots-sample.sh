#!/usr/bin/env bash
# Makes a member with a separate log, whose slots are in `member` and have a chain, and another log of the same member
# that differs only in its content. directories.rs opens them.
#
#     make-slots-sample.sh DOLMEN OUTPUT.tar.gz
# shellcheck source-path=SCRIPTDIR source=common.sh
source "$(dirname "$0")/common.sh"

for name in ours twin; do
    start "$dolmen" serve --data-dir "$name" --wal-dir "$name-log"
    ctl put /key "$name"
    stop
done
# The logs must be equally long, so that only the chain tells them apart. Pauses on a busy machine can prevent that.
end_of() { for slot in "$1"/member/acked-?; do od -A n -t u8 -j 40 -N 8 "$slot"; done | sort -n | tail -n 1; }
test "$(end_of ours)" = "$(end_of twin)"
pack ours ours-log twin-log
