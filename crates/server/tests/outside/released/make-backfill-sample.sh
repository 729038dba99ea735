#!/usr/bin/env bash
# Makes the directories of a member that was stopped while it copied the history, and of its source. backfill.rs opens
# them. Needs Python and jq.
#
#     make-backfill-sample.sh DOLMEN OUTPUT.tar.gz
# shellcheck source-path=SCRIPTDIR source=common.sh
source "$(dirname "$0")/common.sh"

# Stands before the source's peer port, and passes only the requests for the first batch of 16 MiB.
python3 - 2>proxy.log <<'PYTHON' &
import asyncio
import re

async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    while data := await reader.read(1 << 16):
        page = re.search(rb"/dolmen/v1/past\?main=(\d+)", data)
        if page and int(page[1]) > 20:
            break
        writer.write(data)
        await writer.drain()
    writer.close()

async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    answers, requests = await asyncio.open_unix_connection("hidden:0")
    await asyncio.gather(forward(reader, requests), forward(answers, writer))

async def main() -> None:
    await (await asyncio.start_unix_server(serve, "source-peer:0")).serve_forever()

asyncio.run(main())
PYTHON

"$dolmen" serve --name source --data-dir source --snapshot-count 10 --snapshot-catchup-entries 1 \
    --listen-client-urls unix://source:0 --advertise-client-urls unix://source:0 --listen-peer-urls unix://hidden:0 \
    --initial-advertise-peer-urls unix://source-peer:0 --initial-cluster source=unix://source-peer:0 2>source.log &
source=$!
ETCDCTL_ENDPOINTS=unix://source:0

# Revision r sets /key to r, padded with spaces to 1 MiB.
for revision in $(seq 2 25); do
    printf '%-1048576d' "$revision" | ctl put /key
done
ctl put /key last
ctl compact --physical 26
id=$(ctl member add m1 --learner --peer-urls unix://peer:0 | grep -oP '^Member +\K\w+')
"$dolmen" serve --name m1 --data-dir data --initial-advertise-peer-urls unix://peer:0 "${sockets[@]}" \
    --initial-cluster m1=unix://peer:0,source=unix://source-peer:0 --initial-cluster-state existing 2>member.log &
member=$!
until ctl member promote "$id"; do sleep 1; done
until ctl history status -w json | jq -e '.[].copy | select(.copied_bytes > 0)'; do sleep 1; done
stop
member=$source
stop
pack data source
