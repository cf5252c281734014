"""The stream of changes behind watches, mirrors and locks. It continues on another node after any passing failure."""

import json
import math
import random
import time
from collections import deque
from dataclasses import dataclass, replace
from typing import Any

from ._effects import Operation, Receive, pause, time_until
from ._errors import DuetError, problem, timed_out
from ._exchange import SILENCE, Query, Request
from ._nodes import Route
from ._target import Target
from ._values import Event, from_row

_KINDS = {"put", "delete", "present", "cleared", "complete", "restarted"}
_FIRST_BACKOFF = 0.1
_LONGEST_BACKOFF = 1.0


@dataclass(frozen=True)
class Group:
    """Events that belong together, such as those of a transaction."""

    events: list[Event]
    cursor: str
    confirms: bool
    """Whether the node is known to get changes. Even a node that is cut off begins a stream with an empty group."""
    age: float
    """The age of the node's copy. It is 0 unless the node is cut off."""


class Feed:
    def __init__(self, target: Target, query: Query, cursor: str | None = None) -> None:
        # A broken stream must not send the namespace's other requests to another node.
        self._target = replace(target, route=Route(target.nodes, target.route.first()))
        self._query = query
        self._cursor = cursor
        self._id = object()
        self._parser: _Parser | None = None
        self._backoff = 0.0

    def next_group(self, deadline: float = math.inf) -> Operation[Group]:
        """Returns the next complete group. Before the deadline, it raises only final errors."""
        while True:
            # After an error or an interruption, the next round connects again.
            parser = self._parser
            self._parser = None
            try:
                parser = parser or (yield from self._connect(deadline))
            except DuetError as error:
                if not error.is_passing or deadline < math.inf:
                    raise
                continue

            if group := (yield from self._read(parser, deadline)):
                self._parser = parser
                self._cursor = group.cursor
                self._backoff = _FIRST_BACKOFF
                return group
            if time.monotonic() >= deadline:
                raise timed_out("the watch has delivered too little; check whether a proxy buffers its events")
            self._target.route.avoid(self._target.route.node)

    def _connect(self, deadline: float) -> Operation[_Parser]:
        yield pause(min(random.uniform(0.5, 1) * self._backoff, time_until(deadline)))
        self._backoff = min(2 * self._backoff or _FIRST_BACKOFF, _LONGEST_BACKOFF)

        target = replace(self._target, deadline=min(deadline, self._target.ends()))
        headers = {"last-event-id": self._cursor} if self._cursor else {}
        response = yield from target.send(Request("GET", "watch", self._query, headers, stream=True))
        if not response.headers.get("content-type", "").startswith("text/event-stream"):
            raise DuetError("http_error", "retry", "the server has answered a watch with something other than events")
        return _Parser()

    def _read(self, parser: _Parser, deadline: float) -> Operation[Group | None]:
        """Returns `None` if the stream ends first. The events of the broken group then come again."""
        events = []
        while True:
            while not parser.messages:
                chunk = yield Receive(min(deadline, time.monotonic() + SILENCE))
                if not chunk:
                    return None
                parser.add(chunk)

            message = parser.messages.popleft()
            kind = message.get("event")
            if kind == "problem":
                error = problem(500, message["data"].encode())
                # The next request logs in again, if it can.
                if error.is_passing or error.code == "invalid_token":
                    return None
                raise error

            if kind in _KINDS:
                row = json.loads(message["data"])
                events.append(Event(message["event"], from_row(row) if row else None))
            if "session" in message:
                self._target.session.watched(self._id, message["session"])
            # The first event of a continued stream can repeat the old cursor in the middle of its group.
            if "id" in message and (kind == "progress" or message["id"] != self._cursor):
                confirms = bool(events) or parser.count - len(parser.messages) > 1
                age = message.get("age", "0")
                return Group(events, message["id"], confirms, int(age) / 1000 if age.isdigit() else math.inf)


class _Parser:
    """Splits bytes into server-sent events."""

    def __init__(self) -> None:
        self.messages: deque[dict[str, Any]] = deque()
        self.count = 0
        """The number of messages so far."""
        self._fields: dict[str, str] = {}
        self._line = bytearray()

    def add(self, chunk: bytes) -> None:
        *ends, rest = chunk.split(b"\n")
        for end in ends:
            line = (self._line + end).decode().removesuffix("\r")
            self._line.clear()
            if line:
                name, _, value = line.partition(":")
                self._fields[name] = value.removeprefix(" ")
            else:
                self.messages.append(self._fields)
                self.count += 1
                self._fields = {}
        self._line += rest
