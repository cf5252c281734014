"""The numbers with which the writes of a client run at most once. Threads can share them."""

import secrets
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from ._forks import PerProcess

NO_POSITION = "0.0.0"
"""A node refuses a write with this position. The refusal tells the true position and the cluster's time."""


class _Numbers:
    """A series of write numbers under one idempotency key."""

    def __init__(self) -> None:
        self.key = secrets.token_hex(16)
        self.last = 0
        self.open: set[int] = set()
        self.lock = threading.Lock()


@dataclass(eq=False)
class Outbox:
    """The node that has deferred a write: the index of its address, and its id. Each deferral makes a new object."""

    node: int
    node_id: str


class Writes:
    """The numbers of a client's writes."""

    def __init__(self) -> None:
        self.position: str | None = NO_POSITION
        """The position for the next write, or `None` if the namespace is eventual."""
        self.outbox: Outbox | None = None
        """The place where writes of this client may still wait."""
        self._numbers = PerProcess(_Numbers)

    def submitted(self, answering: Outbox, is_deferred: bool, before: Outbox | None) -> None:
        """Notes the answer to a write that may be deferred. `before` was the outbox when the write was sent."""
        if is_deferred:
            self.outbox = answering
        elif before and before is self.outbox and before.node == answering.node and before.node_id == answering.node_id:
            # A node runs such a write at once only if no earlier write waits.
            self.outbox = None

    @contextmanager
    def number(self) -> Iterator[int]:
        numbers = self._numbers.get()
        with numbers.lock:
            number = numbers.last = numbers.last + 1
            numbers.open.add(number)
        try:
            yield number
        finally:
            # A forked child gets here when it drops a request of its parent.
            if numbers is self._numbers.existing():
                with numbers.lock:
                    numbers.open.remove(number)

    def headers(self, number: int, position: str) -> dict[str, str]:
        """Returns the headers with which a write runs at most once."""
        numbers = self._numbers.get()
        with numbers.lock:
            return {"idempotency-key": numbers.key, "duet-attempt": f"{number} {min(numbers.open)} {position}"}
