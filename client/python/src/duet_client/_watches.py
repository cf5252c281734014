"""The state of a watch, and the events in its stream."""

import json
from collections import deque
from typing import Any

import httpx

from ._data import Range, Target, parameters
from ._errors import DuetError, problem
from ._exchange import Operation, Request
from ._forks import Owner, protect
from ._values import Data, Event, from_row

_SILENCE = 30.0
"""A node sends something at least this often."""


class Watching(Range, total=False):
    key: Data
    present: bool
    previous: bool


class WatchState:
    """The changes of some keys. The watch continues through outages and switches."""

    def __init__(self, target: Target, after: str | None, options: Watching) -> None:
        self.cursor = after
        """A later watch with this as `after` misses no event. It can repeat the last ones."""
        self._target, self._query = target, parameters(options)
        self._has_begun = False
        self._received = after
        # Events, each group followed by its cursor.
        self._ready: deque[Event | str | DuetError] = deque()
        self._group: list[Event] = []
        self._fields: dict[bytes, Any] = {}
        self._line = bytearray()
        self._owner = Owner()
        protect(self)

    def _connect(self) -> Operation[httpx.Response | None]:
        """Returns the stream, or `None` if another attempt is worthwhile."""
        # The events of a broken group come again.
        self._group, self._fields, self._line = [], {}, bytearray()
        target, headers = self._target, {"last-event-id": self._received or ""}
        if self._has_begun:
            target.nodes.rotate()
            yield 0.1
        try:
            request = Request(
                "GET", f"{target.path}/watch", query=self._query, headers=headers, session=target.session, wait=_SILENCE
            )
            return (yield from target.nodes.send(request))
        except DuetError as error:
            if not (self._has_begun and error.is_passing):
                raise
            return None
        finally:
            self._has_begun = True

    def _receive(self, chunk: bytes) -> None:
        *ends, rest = chunk.split(b"\n")
        for end in ends:
            name, _, value = bytes(self._line + end).partition(b": ")
            self._line.clear()
            if name:
                self._fields[name] = value
            elif b"event" in self._fields:
                self._message(self._fields)
                self._fields = {}
        self._line += rest

    def _message(self, fields: dict[bytes, Any]) -> None:
        kind = fields[b"event"].decode()
        if kind == "problem":
            # The node ends the stream after it. The next request logs in again, if it can.
            if not (error := problem(500, fields[b"data"])).is_passing and error.code != "invalid_token":
                self._ready.append(error)
        elif kind != "progress":
            row = json.loads(fields[b"data"])
            self._group.append(Event(kind, from_row(row) if row else None))
        if b"session" in fields:
            self._target.session.watched(self, fields[b"session"].decode())
        if b"id" in fields:
            cursor = self._received = fields[b"id"].decode()
            if not self._ready and not self._group:
                self.cursor = cursor
            self._ready.extend([*self._group, cursor])
            self._group = []

    def _take(self) -> Event | None:
        self._owner.check("this watch", "begin a new one in this process, with `after=watch.cursor`")
        while self._ready:
            item = self._ready.popleft()
            if isinstance(item, DuetError):
                raise item
            if isinstance(item, Event):
                self._skip_cursors()
                return item
            self.cursor = item
        return None

    def _skip_cursors(self) -> None:
        while self._ready and isinstance(cursor := self._ready[0], str):
            self.cursor = cursor
            self._ready.popleft()
