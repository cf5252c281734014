"""The operations on leases and locks."""

import math
import time

from ._errors import DuetError
from ._exchange import Nodes, Operation, Request, ignoring
from ._forks import Owner
from ._values import Data, span, to_bytes

_POLL = 10.0
"""The longest wait of one request."""


class LeaseState:
    """A period that this client renews. Keys that were written with it are deleted at its end."""

    def __init__(self, nodes: Nodes, path: str, ttl: float) -> None:
        self.id = ""
        self._nodes, self._path, self._ttl = nodes, path, ttl
        self._ends = -math.inf
        self._is_revoked = False
        self._owner = Owner()

    @property
    def lost(self) -> bool:
        """Whether the lease has ended, or may end at any moment. A forked child never holds its parent's lease."""
        return self._is_revoked or time.monotonic() >= self._ends or not self._owner.is_this_process

    def _check_owner(self) -> None:
        self._owner.check("this lease or lock", "take a new one in this process")

    def _grant(self) -> Operation[None]:
        # The cluster counts the time from a later moment, so this client notices the end first.
        sent = time.monotonic()
        response = yield from self._nodes.send(Request("POST", f"{self._path}/leases", query={"ttl": span(self._ttl)}))
        self.id, self._ends = response.json()["id"], sent + self._ttl

    def _keep(self) -> Operation[None]:
        while not self.lost:
            left = self._ends - (sent := time.monotonic())
            if left > self._ttl * 2 / 3:
                # Short pauses let the thread of a revoked lease end soon.
                yield min(1.0, left - self._ttl * 2 / 3)
                continue
            try:
                yield from self._nodes.send(Request("PUT", f"{self._path}/leases/{self.id}", timeout=max(left, 0.01)))
                if not self.lost:
                    self._ends = sent + self._ttl
            except DuetError as error:
                self._is_revoked |= not error.is_passing
                yield 0.1

    def _revoke(self) -> Operation[None]:
        self._is_revoked = True
        sent = self._nodes.send(Request("DELETE", f"{self._path}/leases/{self.id}"))
        # After a switch to eventual, the keys end by themselves.
        yield from ignoring("unsupported", ignoring("lease_not_found", sent))

    def _queue(self, name: Data, value: Data, deadline: float) -> Operation[int | None]:
        """Waits for a lock, and returns its token. Returns `None` if the lease is lost before."""
        while not self.lost:
            wait = max(0.001, min(_POLL, deadline - time.monotonic()))
            query = {"key": name, "lease": self.id, "wait": span(wait), "stay": True}
            try:
                held = yield from self._nodes.send(
                    Request("POST", f"{self._path}/locks/", query=query, body=to_bytes(value), wait=wait)
                )
                return None if self.lost else int(held.json()["token"])
            except DuetError as error:
                self._is_revoked |= error.code == "lease_not_found"
                if time.monotonic() >= deadline or not (error.is_passing or error.code in ("locked", "lease_not_found")):
                    raise
        return None

    def _grant_until(self, deadline: float) -> Operation[None]:
        """Waits for the end of an outage."""
        while True:
            try:
                return (yield from self._grant())
            except DuetError as error:
                if time.monotonic() >= deadline or not error.is_passing:
                    raise
