"""The numbers with which the writes of a client run at most once. Threads can share them."""

import os
import threading
from dataclasses import dataclass

from ._effects import Signal
from ._forks import Owner, PerProcess
from ._unsettled import Footprint

NO_POSITION = "0.0.0"
"""A node refuses a write with this position. The refusal tells the true position and the cluster's time."""


class Numbers:
    """A series of write numbers under one idempotency key."""

    def __init__(self) -> None:
        self._key = os.urandom(16).hex()
        self._last = 0
        self._open: dict[int, None] = {}
        """The writes that have not ended, in ascending order."""
        self._unknown: list[tuple[int, Footprint]] = []
        """The writes that have ended without a certain outcome, while an older one is open."""
        self._abandoned: set[Signal] = set()
        self._next_end: Signal | None = None
        self._lock = threading.Lock()
        self._owner = Owner()

    def begin(self) -> int:
        """Returns the number of a new write."""
        with self._lock:
            self._last += 1
            self._open[self._last] = None
            return self._last

    def end(self, number: int, unknown: Footprint | None) -> None:
        """Ends a write. `unknown` has its keys if it may still run."""
        # A forked child gets here when it drops a request of its parent.
        if self._owner.is_this_process:
            with self._lock:
                del self._open[number]
                if unknown:
                    self._unknown.append((number, unknown))
                ended, self._next_end = self._next_end, None
            if ended:
                ended.set()

    def obstacle(self, write: Footprint) -> Signal | None:
        """Returns a signal to wait for if an earlier write could run after this one."""
        if not self._unknown and not self._abandoned:
            return None
        with self._lock:
            self._abandoned = {ended for ended in self._abandoned if not ended.is_set}
            if self._abandoned:
                return next(iter(self._abandoned))

            # A write fences only the numbers below the oldest open one.
            oldest = next(iter(self._open), self._last + 1)
            self._unknown = [(number, keys) for number, keys in self._unknown if number > oldest]
            if not any(late.prefixes or write.prefixes or set(late.keys) & set(write.keys) for _, late in self._unknown):
                return None
            self._next_end = self._next_end or Signal()
            return self._next_end

    def abandon(self, ended: Signal) -> None:
        """Notes a write whose caller has left, and that continues until the signal. No later write may overtake it."""
        with self._lock:
            self._abandoned.add(ended)

    def headers(self, number: int, position: str) -> dict[str, str]:
        """Returns the headers with which a write runs at most once."""
        with self._lock:
            oldest = next(iter(self._open))
        return {"idempotency-key": self._key, "duet-attempt": f"{number} {oldest} {position}"}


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
        self.numbers = PerProcess(Numbers)

    def submitted(self, answering: Outbox, is_deferred: bool, before: Outbox | None) -> None:
        """Notes the answer to a write that may be deferred. `before` was the outbox when the write was sent."""
        if is_deferred:
            self.outbox = answering
        elif before and before is self.outbox and before.node == answering.node and before.node_id == answering.node_id:
            # A node runs such a write at once only if no earlier write waits.
            self.outbox = None
