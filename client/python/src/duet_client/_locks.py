"""Locks.

Each client in the queue of a lock has a place: a key with the client's lease. The holder has the lock for exactly as long as
its key keeps its version. So the holder watches the key, and gives up its lease at any change.
"""

import time
from contextlib import suppress
from dataclasses import dataclass

from ._arguments import Data, seconds, to_bytes, to_key
from ._effects import Operation, Signal, Spawn, Wait, pause
from ._errors import DuetError
from ._exchange import Request, ignoring
from ._feed import Feed
from ._leases import LeaseBase, LeaseState
from ._target import Target
from ._values import Holder, from_text, version_of

_POLL = 10.0
"""The longest wait of one request. Proxies end requests that stay silent for long."""
_BRIEF = 0.02
"""A lock that is released within this time costs no watch."""
_GRACE = 0.5
"""The time that a cancelled call spends on leaving the queue. The rest happens in the background."""


@dataclass(frozen=True)
class LockBase:
    """The part of a lock that does no input or output."""

    lease: LeaseBase
    token: int
    """A number that is higher than those of all earlier holders."""
    key: bytes
    version: str
    """The lock is held as long as `key` has this version."""

    @property
    def lost(self) -> bool:
        """Whether another client may hold the lock by now."""
        return self.lease.lost


@dataclass(frozen=True)
class Place:
    """The first place in the queue of a lock."""

    lease: LeaseState
    token: int
    key: bytes
    version: str


def lock_holder(target: Target, name: Data) -> Operation[Holder | None]:
    """Returns the holder of a lock, or `None` if the lock is free."""
    found = yield from ignoring("not_found", target.send(Request("GET", "locks/", {"key": to_key(name, "name")})))
    return Holder(int(found.json()["token"]), from_text(found.json()["value"])) if found else None


class Waiter:
    """A call that waits for a lock. It lasts at most for its wait and one timeout."""

    def __init__(self, target: Target, name: Data, value: Data, ttl: float, wait: float) -> None:
        self._target = target
        self._name = to_key(name, "name")
        self._value = to_bytes(value)
        self._lease = LeaseState(target, ttl)
        self._wait_until = time.monotonic() + seconds(wait, "wait")
        self._deadline = self._wait_until + target.tuning.timeout

    def acquire(self) -> Operation[Place]:
        yield from self._lease.grant()
        try:
            place = yield from self._queue()
        except GeneratorExit:
            self._lease.ended.set()
            raise
        except BaseException as error:
            left = yield from self._leave()
            yield Wait(left, self._deadline if isinstance(error, DuetError) else time.monotonic() + _GRACE)
            raise

        yield Spawn(_watch(self._target, place), place.lease.ended)
        return place

    def _queue(self) -> Operation[Place]:
        while True:
            try:
                if self._lease.lost:
                    # After an outage, the client waits at the end of the queue.
                    lease = yield from LeaseState(self._target, self._lease.ttl).grant()
                    yield from self._leave()
                    self._lease = lease
                return (yield from self._ask())
            except DuetError as error:
                if error.code == "lease_not_found":
                    self._lease.ended.set()
                if time.monotonic() >= self._wait_until or not (error.is_passing or error.code in ("locked", "lease_not_found")):
                    raise
            yield pause(0.01)

    def _ask(self) -> Operation[Place]:
        lease = self._lease
        until = min(self._wait_until, time.monotonic() + _POLL)
        deadline = until + self._target.tuning.timeout
        query = {"key": self._name, "lease": lease.id, "stay": True}
        request = Request("POST", "locks/", query, body=self._value, wait_until=until)
        held = (yield from self._target.call(request, deadline=deadline).run()).json()

        # Nodes of release 0.3 do not name the place.
        key = from_text(held.get("key", self._name + b"/" + lease.id.encode()))
        version = held.get("version") or (yield from _version(self._target, key, lease, deadline))
        if version is None or lease.lost:
            raise DuetError("lease_not_found", "caller", "the lease has ended while the client was waiting for the lock")
        return Place(lease, int(held["token"]), key, version)

    def _leave(self) -> Operation[Signal]:
        """Revokes the lease in the background. Returns a signal for the end of that."""
        self._lease.ended.set()
        done = Signal()
        yield Spawn(_try_to_revoke(self._lease), done)
        return done


def _try_to_revoke(lease: LeaseState) -> Operation[None]:
    with suppress(DuetError):
        yield from lease.revoke()


def _watch(target: Target, place: Place) -> Operation[None]:
    """Returns as soon as the place has changed."""
    yield pause(_BRIEF)
    # A watch through a paused node stays silent for a long time before it changes to another node.
    yield Spawn(_poll(target, place, min(place.lease.ttl / 3, _POLL)), place.lease.ended)

    feed = Feed(target, {"key": place.key, "present": True})
    is_present = False
    with suppress(DuetError):
        group = yield from feed.next_group(target.ends())
        while True:
            for event in group.events:
                if event.kind == "restarted":
                    is_present = False
                elif event.kind in ("present", "put") and event.entry and event.entry.version == place.version:
                    is_present = True
                elif event.kind != "complete" or not is_present:
                    return
            group = yield from feed.next_group()

    # The node refuses the watch, for example at the quota of watches.
    yield from _poll(target, place, 1)


def _poll(target: Target, place: Place, interval: float) -> Operation[None]:
    """Returns when the place has changed, or may no longer be read."""
    while True:
        yield pause(interval)
        try:
            if (yield from _version(target, place.key, place.lease, target.ends())) != place.version:
                return
        except DuetError as error:
            if error.kind == "caller":
                return


def _version(target: Target, key: bytes, lease: LeaseState, deadline: float) -> Operation[str | None]:
    """Returns the version of a key, if the key is a place of this lease."""
    call = target.call(Request("GET", "keys/", {"key": key}), deadline=deadline)
    response = yield from ignoring("not_found", call.run())
    return version_of(response) if response and response.headers.get("duet-lease") == lease.id else None
