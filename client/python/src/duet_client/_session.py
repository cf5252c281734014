"""The state of a client in one namespace. Threads can share it."""

import secrets
import threading
from collections import OrderedDict
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from ._forks import PerProcess


class _Numbers:
    """A series of write numbers under one idempotency key."""

    def __init__(self) -> None:
        self.key = secrets.token_hex(16)
        self.last = 0
        self.open: set[int] = set()
        self.lock = threading.Lock()


@dataclass(eq=False)
class Outbox:
    """The node that has deferred a write, as an index into the client's addresses. Each deferral makes a new object."""

    node: int


class Writes:
    """The numbers of a client's writes."""

    def __init__(self) -> None:
        self.position: str | None = "0.0.0"
        """The position for the next write, or `None` if the namespace is eventual."""
        self.outbox: Outbox | None = None
        """The place where writes of this client may still wait."""
        self._numbers = PerProcess(_Numbers)

    def submitted(self, node: int, is_deferred: bool, before: Outbox | None) -> None:
        """Notes the answer to a write that may be deferred. `before` was the outbox when the write was sent."""
        if is_deferred:
            self.outbox = Outbox(node)
        elif before and before is self.outbox and before.node == node:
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


class Session:
    """The writes that a client has made or seen."""

    def __init__(self, writes: Writes, text: str = "") -> None:
        self.writes = writes
        # Requests that run side by side each bring a token. The next answer joins them.
        self._answers: set[str] = set()
        # The last token of each watch, the newest at the end.
        self._watches: OrderedDict[object, str] = OrderedDict()
        # A child continues with the tokens, so they must be complete after each statement that changes them.
        self._lock = PerProcess(threading.Lock)
        self.answered(set(), text)

    def tokens(self) -> set[str]:
        """Returns the tokens for the next request. Those of very many watches take several requests."""
        with self._lock.get():
            return self._answers.union(list(self._watches.values())[-128:])

    def answered(self, covered: set[str], text: str) -> None:
        """Replaces tokens by a text that covers them."""
        if text:
            with self._lock.get():
                self._answers = self._answers - covered | {token.strip() for token in text.split(",")}
                self._watches = OrderedDict((watch, token) for watch, token in self._watches.items() if token not in covered)

    def watched(self, watch: object, token: str) -> None:
        with self._lock.get():
            self._watches[watch] = token
            self._watches.move_to_end(watch)
