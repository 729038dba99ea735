"""The client for etcd3gw, which uses the JSON API."""

import itertools

import etcd3gw
from etcd3gw.lock import Lock
from etcd3gw.types import Event
from etcd3gw.watch import Watcher

from application import ENDPOINTS, TIMEOUT_SECONDS, TTL_SECONDS, Application, Watch


class Etcd3gw(Application):
    def __init__(self) -> None:
        super().__init__()
        self.ports = itertools.cycle([int(endpoint.split(":")[1]) for endpoint in ENDPOINTS])
        self.client = etcd3gw.client("127.0.0.1", next(self.ports), timeout=TIMEOUT_SECONDS)
        self.locks: dict[str, Lock] = {}

    def failed(self, error: Exception) -> None:
        """Moves to the next member, since the library knows only one."""
        super().failed(error)
        self.client.port = next(self.ports)

    def put(self, key: str) -> None:
        self.client.put(key, key)

    def get(self, key: str) -> int:
        [(_, metadata)] = self.client.get(key, metadata=True)
        return int(metadata["mod_revision"])

    def follow(self, watch: Watch) -> None:
        def receive(event: Event) -> None:
            pair = event["kv"]
            watch.consume(event.get("type", "PUT"), int(pair["mod_revision"]), pair["key"], pair.get("value", b""))

        range_end = watch.prefix.removesuffix("/") + "0"
        watcher = Watcher(self.client, watch.prefix, receive, range_end=range_end, start_revision=watch.next_revision)
        watch.close_stream = watcher.stop
        # The library does not report the end of a stream, but its thread ends then.
        watcher._executor.shutdown(wait=True)

    def lease(self, key: str) -> None:
        lease = self.client.lease(TTL_SECONDS)
        self.client.put(key, key, lease)
        self.keep_alive(lambda: lease.refresh() > 0)

    def lock(self, owner: str) -> str:
        lock = self.client.lock("etcd3gw", TTL_SECONDS)
        if not lock.acquire():
            return "busy"
        self.locks[owner] = lock
        self.repeat(lambda: lock.refresh() > 0)
        return "held"

    def unlock(self, owner: str) -> None:
        self.locks[owner].release()


Etcd3gw().serve()
