"""A local copy of the keys below a prefix.

One follower in the background changes the copy, and readers take no mutex. Each group of changes becomes visible in one
step, so neither a reader nor a forked child sees half of a transaction.
"""

import logging
import math
import threading
import time
from collections.abc import Callable, ItemsView, Iterator, Mapping, ValuesView
from typing import Any

from ._arguments import Data, exclusive, flag, seconds, to_bytes
from ._effects import Operation, Signal, Spawn, Wait
from ._errors import DuetError
from ._feed import Feed, Group
from ._forks import Owner, PerProcess, restarts
from ._pools import Pools
from ._target import Target
from ._values import Entry

_Entries = dict[bytes | tuple[bytes, bytes], Entry | None]
"""Values and counters by key, and members and fields by key and name. `None` marks an entry that is being deleted."""


class MirrorBase(Mapping[Data, Entry]):
    """The part of a mirror that does no input or output."""

    def __init__(
        self, target: Target, prefix: Data, deferred: bool, pools: Pools[Any], start_thread: Callable[[Spawn], None]
    ) -> None:
        exclusive(mirror=True, freshness=target.tuning.freshness)
        self._target = target
        self._query = {"prefix": to_bytes(prefix, "prefix"), "present": True, "deferred": flag(deferred, "deferred")}
        self._pools = pools
        self._start_thread = start_thread

        self._entries: _Entries = {}
        self._reread: _Entries | None = None
        """The entries of an unfinished read of the whole prefix."""
        self._cursor: str | None = None
        self._confirmed = -math.inf
        self._changes = 0
        self._reported_changes = 0
        self._news = Signal()

        self._error: Exception | None = None
        self._is_closed = False
        self._stop = Signal()
        self._owner = Owner()
        self._restart_lock = PerProcess(threading.RLock)

    def __getitem__(self, key: Data) -> Entry:
        self._keep_following()
        if entry := self._entries.get(to_bytes(key, "key")):
            return entry
        raise KeyError(key)

    def __iter__(self) -> Iterator[bytes]:
        return iter(self.snapshot())

    def __len__(self) -> int:
        self._keep_following()
        return sum(entry is not None and isinstance(key, bytes) for key, entry in self._entries.copy().items())

    def items(self) -> ItemsView[bytes, Entry]:
        return self.snapshot().items()

    def values(self) -> ValuesView[Entry]:
        return self.snapshot().values()

    def snapshot(self) -> dict[bytes, Entry]:
        """Returns the entries of one moment, in the order of their keys."""
        self._keep_following()
        return dict(sorted((key, entry) for key, entry in self._entries.copy().items() if entry and isinstance(key, bytes)))

    def elements(self, key: Data) -> dict[bytes, Entry]:
        """Returns the members of a set or the fields of a map, by their names."""
        self._keep_following()
        key = to_bytes(key, "key")
        entries = self._entries.copy().items()
        return dict(sorted((name[1], entry) for name, entry in entries if entry and isinstance(name, tuple) and name[0] == key))

    @property
    def age(self) -> float:
        """The seconds since a node has last confirmed the copy. A healthy cluster does that at least every 20 seconds."""
        self._keep_following()
        return time.monotonic() - self._confirmed

    @property
    def error(self) -> Exception | None:
        """The error that has ended the updates, such as a lost permission. The copy keeps its last entries."""
        return self._error

    def _open(self) -> Operation[None]:
        try:
            yield Spawn(self._follow(self._target.ends()), self._stop)
            yield from self._changed(None)
            self._pools.check_open()
        except BaseException:
            self._close()
            raise
        restarts.add(self._keep_following)

    def _changed(self, timeout: float | None) -> Operation[bool]:
        deadline = math.inf if timeout is None else time.monotonic() + seconds(timeout, "timeout")
        known = self._reported_changes
        while True:
            news = self._news
            self._keep_following()
            if self._changes != known:
                self._reported_changes = self._changes
                return True
            if self._error:
                raise self._error
            if self._has_ended or time.monotonic() >= deadline:
                return False
            with self._stop.calling(self._announce):
                yield Wait(news, deadline)

    def _close(self) -> None:
        with self._restart_lock.get():
            self._is_closed = True
            self._stop.set()
        restarts.discard(self._keep_following)

    @property
    def _has_ended(self) -> bool:
        return self._is_closed or self._pools.is_closed or self._error is not None

    @property
    def _needs_follower(self) -> bool:
        return not self._has_ended and (self._stop.is_set or not self._owner.is_this_process)

    def _keep_following(self) -> None:
        """Starts a new follower after a fork, or after the event loop of the last follower has ended."""
        if not self._needs_follower:
            return
        with self._restart_lock.get():
            if self._needs_follower:
                self._stop = Signal()
                self._owner = Owner()
                self._start_thread(Spawn(self._follow(math.inf), self._stop))

    def _follow(self, first_deadline: float) -> Operation[None]:
        feed = Feed(self._target, self._query, self._cursor)
        self._reread = None if self._cursor else {}
        try:
            while True:
                try:
                    self._apply((yield from feed.next_group(math.inf if self._changes else first_deadline)))
                except DuetError as error:
                    if error.code != "no_quorum" or self._query.get("local"):
                        raise
                    # A program that starts at a cut-off site needs its settings all the more.
                    self._query["local"] = True
        except Exception as error:
            if not self._has_ended:
                self._error = error
                if self._changes:
                    logging.getLogger("duet_client").warning("the mirror of %r has stopped: %s", self._query["prefix"], error)
        finally:
            if self._has_ended:
                restarts.discard(self._keep_following)

    def _apply(self, group: Group) -> None:
        changes: _Entries = {}
        is_complete = False
        for event in group.events:
            if event.kind == "restarted":
                self._reread = {}
                changes.clear()
                is_complete = False
            elif event.kind == "complete":
                is_complete = True
            elif event.entry and event.kind == "cleared":
                known = {**(self._entries if self._reread is None else self._reread), **changes}
                changes.update({name: None for name, old in known.items() if old and old.type and old.key == event.entry.key})
            elif found := event.entry:
                changes[(found.key, found.name) if found.type in ("set", "map") else found.key] = (
                    None if event.kind == "delete" else found
                )

        entries = self._entries if self._reread is None else self._reread
        entries.update(changes)
        for key, entry in changes.items():
            if entry is None:
                del entries[key]
        if self._reread is not None and not is_complete:
            return

        self._entries = entries
        self._reread = None
        self._cursor = group.cursor
        if group.confirms:
            self._confirmed = time.monotonic() - group.age
        if changes or is_complete:
            self._changes += 1
            self._announce()

    def _announce(self) -> None:
        news = self._news
        self._news = Signal()
        news.set()
