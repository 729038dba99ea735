"""What the Python clients share: the ledger, the commands, and the loops that their libraries leave to the caller."""

import os
import sys
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable

ENDPOINTS = sys.argv[1].split(",")
TTL_SECONDS = 45
TIMEOUT_SECONDS = 15
CONSUMED_BYTES_PER_SECOND = 4_000_000

ledger_lock = threading.Lock()


def record(*words: object) -> None:
    with ledger_lock:
        print(" ".join(map(str, words)).replace("\n", " "), flush=True)


class Watch:
    """A watch's position, from which it is resumed after a break."""

    def __init__(self, name: str, prefix: str, revision: int) -> None:
        self.name = name
        self.prefix = prefix
        self.next_revision = revision
        self.active = True
        self.close_stream: Callable[[], object] = lambda: None

    def consume(self, kind: str, revision: int, key: bytes, value: bytes) -> None:
        record("event", self.name, kind, revision, key.decode(), len(value))
        self.next_revision = revision + 1
        time.sleep(len(value) / CONSUMED_BYTES_PER_SECOND)

    def end(self, reason: str) -> None:
        self.active = False
        record("ended", self.name, reason)


class Application(ABC):
    """Each command is the method of the same name."""

    def __init__(self) -> None:
        self.watches: dict[str, Watch] = {}

    @abstractmethod
    def follow(self, watch: Watch) -> None:
        """Opens one stream, and consumes it to its end."""

    def failed(self, error: Exception) -> None:
        print(repr(error), file=sys.stderr)

    def repeat(self, action: Callable[[], bool], pause_seconds: float = 1) -> None:
        """Calls `action` in the background until it returns false."""

        def loop() -> None:
            while True:
                try:
                    if not action():
                        return
                except Exception as error:
                    self.failed(error)
                time.sleep(pause_seconds)

        threading.Thread(target=loop).start()

    def keep_alive(self, renew: Callable[[], bool]) -> None:
        def renew_and_record() -> bool:
            alive = renew()
            record("renewed" if alive else "lost")
            return alive

        self.repeat(renew_and_record)

    def watch(self, name: str, prefix: str, revision: str) -> None:
        watch = self.watches[name] = Watch(name, prefix, int(revision))

        def resume() -> bool:
            try:
                if watch.active:
                    self.follow(watch)
            finally:
                record("broken", name)
            return watch.active

        self.repeat(resume, pause_seconds=0.2)

    def cancel(self, name: str) -> None:
        self.watches[name].active = False
        self.watches[name].close_stream()

    def serve(self) -> None:
        for line in sys.stdin:
            command, *arguments = line.split()
            try:
                record("ok", getattr(self, command)(*arguments) or "")
            except Exception as error:
                self.failed(error)
                record("error", repr(error))
        # The libraries' threads would keep the process alive.
        os._exit(0)
