#!/usr/bin/env bash
# Makes a data directory with thinned times. history.rs opens it. Needs Python with the package crc32c.
#
# Times are only thinned out after 57 hours with a write in every second. So this script appends such writes to the log
# of a stopped member, and the release applies them. That log segment is no part of the sample.
#
#     make-times-sample.sh DOLMEN OUTPUT.tar.gz
# shellcheck source-path=SCRIPTDIR source=common.sh
source "$(dirname "$0")/common.sh"

last=210000
segment=data/member/wal/0000000000000000-0000000000000000.wal
start "$dolmen" serve --data-dir data
stop

# Revision r sets /key to r, at r seconds after 2026-01-01T00:00:00Z. See docs/internals/formats/wal.md.
python3 - "$segment" "$last" <<'PYTHON'
import pathlib
import struct
import sys

from crc32c import crc32c

BEGINNING = 1_767_225_600
ENTRY_RECORD, PUT_FIELD, TIME_FIELD = 2, 4, 7005

def varint(number: int) -> bytes:
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)

def field(tag: int, value: int | bytes) -> bytes:
    if isinstance(value, int):
        return varint(tag << 3) + varint(value)
    return varint(tag << 3 | 2) + varint(len(value)) + value

slots = pathlib.Path("data/member").glob("acked-?")
offset, index, term, chain = max(struct.unpack("<40xQQQ4xI4x", slot.read_bytes()) for slot in slots)
with open(sys.argv[1], "r+b") as log:
    log.seek(offset)
    for revision in range(2, int(sys.argv[2]) + 1):
        put = field(PUT_FIELD, field(1, b"/key") + field(2, b"%d" % revision))
        time = varint(TIME_FIELD << 3 | 1) + struct.pack("<Q", (BEGINNING + revision) * 1000)
        index += 1
        entry = field(2, term) + field(3, index) + field(4, put + time)
        chain = crc32c(entry, chain)
        record = field(1, ENTRY_RECORD) + field(2, chain) + field(3, entry)
        padding = -len(record) % 8
        header = len(record) | (0x80 + padding) << 56 if padding else len(record)
        log.write(struct.pack("<Q", header) + record + bytes(padding))
PYTHON
start "$dolmen" serve --data-dir data --history-keep 1s
until grep -q dolmenTimesThinned data/member/store/*.seg; do sleep 1; done
stop

# The rest makes the sample small: the values are thinned out, and puts with an unknown lease displace the log segment.
start "$dolmen" serve --data-dir data --history-keep 876000h --history-max-bytes 200000 \
    --snapshot-count 10 --snapshot-catchup-entries 1
ctl compact --physical "$last"
while [ -e "$segment" ]; do
    head -c 1500000 /dev/zero | ctl put /key --lease 1 2>/dev/null || true
done
ctl defrag
ctl history status -w json
ctl endpoint hashkv -w json
stop
pack data
