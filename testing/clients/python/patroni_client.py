"""The client for Patroni's etcd3 layer, without PostgreSQL. The lock is the leader key of two Patroni members."""

from base64 import b64decode

from patroni.dcs import get_dcs
from patroni.dcs.etcd3 import Etcd3, iter_response_objects

from application import ENDPOINTS, TIMEOUT_SECONDS, TTL_SECONDS, Application, Watch, record


def member(scope: str, name: str) -> Etcd3:
    """A Patroni member, which keeps a cache of `/service/SCOPE/` with a watch of its own."""
    times = {"ttl": TTL_SECONDS, "loop_wait": 1, "retry_timeout": TIMEOUT_SECONDS}
    return get_dcs({"etcd3": {"hosts": ENDPOINTS}, "scope": scope, "name": name, **times})


class Patroni(Application):
    def __init__(self) -> None:
        super().__init__()
        self.client = member("data", "reader")._client
        self.members = {name: member("patroni", name) for name in ("first", "second")}

    def put(self, key: str) -> str:
        return self.client.put(key, key)["header"]["revision"]

    def get(self, key: str) -> str:
        cached = self.client.get_cluster("/service/data/")
        return next(pair["mod_revision"] for pair in cached if pair["key"] == key)

    def follow(self, watch: Watch) -> None:
        response = self.client.watchprefix(watch.prefix, str(watch.next_revision))
        watch.close_stream = response.shutdown
        for message in iter_response_objects(response):
            result = message["result"]
            if result.get("canceled"):
                watch.end(f"compacted {result.get('compact_revision')}")
                return
            for event in result.get("events", []):
                pair = event["kv"]
                key, value = b64decode(pair["key"]), b64decode(pair.get("value", ""))
                watch.consume(event.get("type", "PUT"), int(pair["mod_revision"]), key, value)
            if not result.get("created"):
                record("header", watch.name, result["header"]["revision"], result["header"]["raft_term"])

    def lease(self, key: str) -> None:
        lease = self.client.lease_grant(TTL_SECONDS)
        self.client.put(key, key, lease)
        self.keep_alive(lambda: bool(self.client.lease_keepalive(lease)))

    def lock(self, owner: str) -> str:
        candidate = self.members[owner]
        if candidate.get_cluster().leader or not candidate.attempt_to_acquire_leader():
            return "busy"
        # The result says whether Patroni had to replace its lease.
        self.repeat(lambda: not candidate.refresh_lease())
        return "held"

    def unlock(self, owner: str) -> None:
        holder = self.members[owner]
        leader = holder.get_cluster().leader
        if leader and not holder.delete_leader(leader):
            raise RuntimeError("the leader key was not deleted")


Patroni().serve()
