"""The client for python-etcd3."""

import queue

import etcd3
from etcd3.events import DeleteEvent
from etcd3.exceptions import RevisionCompactedError
from etcd3.watch import WatchResponse

from application import ENDPOINTS, TIMEOUT_SECONDS, TTL_SECONDS, Application, Watch, record


class Etcd3(Application):
    def __init__(self) -> None:
        super().__init__()
        # The library takes one host and port, and joins them. gRPC reads the result as a list, and fails over.
        host, port = f"ipv4:{','.join(ENDPOINTS)}".rsplit(":", 1)
        options = [("grpc.max_receive_message_length", -1)]
        self.client = etcd3.client(host, port, timeout=TIMEOUT_SECONDS, grpc_options=options)
        self.locks: dict[str, etcd3.Lock] = {}

    def put(self, key: str) -> int:
        return self.client.put(key, key).header.revision

    def get(self, key: str) -> int:
        _, metadata = self.client.get(key)
        return metadata.mod_revision

    def follow(self, watch: Watch) -> None:
        end: queue.Queue[Exception | None] = queue.Queue()

        def receive(response: WatchResponse | Exception) -> None:
            if isinstance(response, Exception):
                end.put(response)
                return
            for event in response.events:
                kind = "DELETE" if isinstance(event, DeleteEvent) else "PUT"
                watch.consume(kind, event.mod_revision, event.key, event.value)
            record("header", watch.name, response.header.revision, response.header.raft_term)

        watch.close_stream = lambda: end.put(None)
        watch_id = self.client.add_watch_prefix_callback(
            watch.prefix, receive, start_revision=watch.next_revision, progress_notify=True
        )
        match end.get():
            case None:
                self.client.cancel_watch(watch_id)
            case RevisionCompactedError(compacted_revision=revision):
                watch.end(f"compacted {revision}")
            case error:
                raise error

    def lease(self, key: str) -> None:
        lease = self.client.lease(TTL_SECONDS)
        self.client.put(key, key, lease)
        self.keep_alive(lambda: lease.refresh()[0].TTL > 0)

    def lock(self, owner: str) -> str:
        lock = self.client.lock("python-etcd3", TTL_SECONDS)
        if not lock.acquire(timeout=0):
            return "busy"
        self.locks[owner] = lock
        self.repeat(lambda: lock.refresh()[0].TTL > 0)
        return "held"

    def unlock(self, owner: str) -> None:
        self.locks[owner].release()


Etcd3().serve()
