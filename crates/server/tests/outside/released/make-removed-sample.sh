#!/usr/bin/env bash
# Makes the volume of a pod that has left its cluster. `member/wal` is a link, so the pod has set its files aside in
# `member.removed`. directories.rs opens it. Needs Python, and the ports 12379 to 12381 on loopback.
#
#     make-removed-sample.sh DOLMEN OUTPUT.tar.gz
# shellcheck source-path=SCRIPTDIR source=common.sh
source "$(dirname "$0")/common.sh"

# The Kubernetes API, with one file for each object.
echo '{"kind": "Scale", "metadata": {"resourceVersion": "1"}, "spec": {"replicas": 2}}' >scale
echo '{"kind": "ConfigMap", "metadata": {"resourceVersion": "1"}}' >db-cluster
python3 - 2>api.log <<'PYTHON' &
import http.server, os, pathlib

class Api(http.server.SimpleHTTPRequestHandler):
    def translate_path(self, path: str) -> str:
        return os.path.basename(path)

    def do_PUT(self) -> None:
        pathlib.Path(self.translate_path(self.path)).write_bytes(self.rfile.read(int(self.headers["Content-Length"])))
        self.do_GET()

http.server.HTTPServer(("127.0.0.1", 12381), Api).serve_forever()
PYTHON

mkdir -p db-1/member log
ln -s ../../log db-1/member/wal
for ordinal in 0 1; do
    url=http://127.0.0.1$ordinal
    "$dolmen" serve --name "db-$ordinal" --data-dir "db-$ordinal" --statefulset test/db --statefulset-insecure-peers \
        --statefulset-api-url http://127.0.0.1:12381 --statefulset-peer-url 'http://127.0.0.1{ordinal}:12380' \
        --listen-peer-urls "$url:12380" --listen-client-urls "$url:12379" --advertise-client-urls "$url:12379" \
        2>>member.log &
    member=$!
done
ETCDCTL_ENDPOINTS=$url:12379
until ctl put /key value; do sleep 1; done

sed -i 's/"replicas": 2/"replicas": 1/' scale
stop
test -d db-1/member.removed
pack db-1 log
