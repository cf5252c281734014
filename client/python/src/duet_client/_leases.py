"""Leases, and their renewal in the background."""

import math
import time

from ._arguments import opaque, positive_seconds, seconds, span
from ._effects import Operation, Signal, Spawn, Wait, pause
from ._errors import DuetError
from ._exchange import Request, ignoring
from ._forks import Owner
from ._target import Target


class LeaseState:
    """A lease that this process renews."""

    def __init__(self, target: Target, ttl: float) -> None:
        self.id = ""
        self.ttl = positive_seconds(ttl, "ttl")
        self.ended = Signal()
        """Setting this signal gives the lease up, and stops all background work for it."""
        self.owner = Owner()
        self._target = target
        self._ends = -math.inf

    @property
    def lost(self) -> bool:
        return self.ended.is_set or time.monotonic() >= self._ends or not self.owner.is_this_process

    def check_owner(self) -> None:
        self.owner.check("this lease or lock", "take a new one in this process")

    def grant(self) -> Operation[LeaseState]:
        call = self._target.call(Request("POST", "leases", {"ttl": span(self.ttl, "ttl")}))
        self.id = (yield from call.run()).json()["id"]
        # The cluster counts the time from a later moment, so this client notices the end first.
        self._ends = call.sent + self.ttl
        yield Spawn(self._renew(), self.ended)
        return self

    def revoke(self) -> Operation[None]:
        self.check_owner()
        self.ended.set()
        call = self._target.call(Request("DELETE", f"leases/{self.id}"))
        # After a switch to eventual, the keys end by themselves.
        yield from ignoring("unsupported", ignoring("lease_not_found", call.run()))

    def wait_lost(self, timeout: float | None) -> Operation[bool]:
        deadline = math.inf if timeout is None else time.monotonic() + seconds(timeout, "timeout")
        while not self.lost and time.monotonic() < deadline:
            yield Wait(self.ended, min(self._ends, deadline))
        return self.lost

    def _renew(self) -> Operation[None]:
        while True:
            yield pause(max(self._ends - self.ttl * 2 / 3 - time.monotonic(), 0.05))
            left = self._ends - time.monotonic()
            if left <= 0:
                return

            call = self._target.call(Request("PUT", f"leases/{self.id}"), timeout=left)
            try:
                yield from call.run()
            except DuetError as error:
                if not error.is_passing:
                    return
            else:
                if not self.lost:
                    self._ends = call.sent + self.ttl


class LeaseBase:
    """The part of a lease that does no input or output."""

    def __init__(self, state: LeaseState) -> None:
        self.id = state.id
        self._state = state

    @property
    def lost(self) -> bool:
        """Whether the lease has ended, or may end at any moment. A forked child never holds its parent's lease."""
        return self._state.lost


def lease_id(lease: LeaseBase | str | None) -> str | None:
    """Returns the id for a write with this lease."""
    if isinstance(lease, LeaseBase):
        lease._state.check_owner()
        return lease.id
    return None if lease is None else opaque(lease, "lease")
