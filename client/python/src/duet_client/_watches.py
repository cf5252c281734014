"""The events that a watch has received, and its cursor."""

import math
from collections import deque

from ._arguments import opaque
from ._effects import Operation, Signal
from ._feed import Feed
from ._forks import Owner, protect
from ._options import Watching, parameters
from ._target import Target
from ._values import Event


class WatchBase:
    """The part of a watch that does no input or output."""

    def __init__(self, target: Target, after: str | None, options: Watching) -> None:
        self.cursor = None if after in (None, "") else opaque(after, "after")
        """A later watch with this as `after` misses no event. It can repeat the last ones."""
        self._feed = Feed(target, parameters(options, Watching), self.cursor)
        self._events: deque[Event] = deque()
        self._next_cursor = self.cursor
        self._closed = Signal()
        self._owner = Owner()
        protect(self)

    def _fetch(self, deadline: float = math.inf) -> Operation[None]:
        """Receives the next group. All earlier events must have been taken."""
        group = yield from self._feed.next_group(deadline)
        self._events.extend(group.events)
        self._next_cursor = group.cursor
        if not self._events:
            self.cursor = group.cursor

    def _take(self) -> Event:
        event = self._events.popleft()
        if not self._events:
            self.cursor = self._next_cursor
        return event

    def _check_owner(self) -> None:
        self._owner.check("this watch", "begin a new one in this process, with `after=watch.cursor`")
