"""The state of a client in one namespace. Threads can share it."""

import os
import secrets
import threading
from collections.abc import Iterator
from contextlib import contextmanager


class Writes:
    """The numbers of a client's writes."""

    def __init__(self) -> None:
        self.position: str | None = "0.0.0"
        """The position for the next write, or `None` if the namespace is eventual."""
        self._key = secrets.token_hex(16)
        self._last = 0
        self._open: set[int] = set()
        self._lock = threading.Lock()

    @contextmanager
    def number(self) -> Iterator[int]:
        with self._lock:
            number = self._last = self._last + 1
            self._open.add(number)
        try:
            yield number
        finally:
            with self._lock:
                self._open.remove(number)

    def headers(self, number: int, position: str) -> dict[str, str]:
        """Returns the headers with which a write runs at most once."""
        with self._lock:
            # After a fork, two processes continue with the same numbers.
            return {"idempotency-key": f"{self._key}-{_process}", "duet-attempt": f"{number} {min(self._open)} {position}"}


class Session:
    """The writes that a client has made or seen."""

    def __init__(self, writes: Writes, text: str = "") -> None:
        self.writes = writes
        # Requests that run side by side each bring a token. The next answer joins them.
        self._answers: set[str] = set()
        # The last token of each watch, the newest at the end.
        self._watches: dict[object, str] = {}
        self._lock = threading.Lock()
        self.answered(set(), text)

    def tokens(self) -> set[str]:
        """Returns the tokens for the next request. Those of very many watches take several requests."""
        with self._lock:
            return self._answers.union(list(self._watches.values())[-128:])

    def answered(self, covered: set[str], text: str) -> None:
        """Replaces tokens by a text that covers them."""
        if text:
            with self._lock:
                self._answers = self._answers - covered | {token.strip() for token in text.split(",")}
                self._watches = {watch: token for watch, token in self._watches.items() if token not in covered}

    def watched(self, watch: object, token: str) -> None:
        with self._lock:
            self._watches.pop(watch, None)
            self._watches[watch] = token


def _forked() -> None:
    global _process
    _process = secrets.token_hex(8)


_process = ""
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_forked)
