"""The namespace, the session and the choices with which an operation sends its requests."""

import time
from dataclasses import dataclass, replace

from ._arguments import Data, to_bytes, to_key
from ._effects import Operation
from ._exchange import Call, Query, Repeat, Request, ignoring
from ._messages import Response
from ._nodes import Nodes, Route, SharedNamespace
from ._outbox_call import OutboxCall
from ._session import Session
from ._session_call import SessionCall
from ._tuning import Tuning
from ._unsettled import Footprint
from ._values import Entry, from_body


@dataclass(frozen=True)
class Target:
    """A session in a namespace. The paths of its requests are relative to the namespace."""

    nodes: Nodes
    namespace: SharedNamespace
    session: Session
    tuning: Tuning
    route: Route
    deadline: float | None = None
    """The end of all requests. Without it, each request gets the whole timeout."""

    def with_deadline(self) -> Target:
        """Returns a target whose requests share one timeout, which begins now."""
        return replace(self, deadline=self.ends())

    def ends(self) -> float:
        """Returns the deadline of a call that begins now."""
        return self.deadline or time.monotonic() + self.tuning.timeout

    def send(self, request: Request) -> Operation[Response]:
        return self._send(self._absolute(request))

    def _send(self, request: Request) -> Operation[Response]:
        kind = OutboxCall if request.query.get("defer") or request.query.get("deferred") else SessionCall
        return kind(self.nodes, self.namespace, self.session, self.tuning, request, self.route, self.deadline).run()

    def call(self, request: Request, *, timeout: float | None = None, deadline: float | None = None) -> Call:
        """Returns a call without a session. It needs no slot, so a busy namespace does not lose its leases."""
        return Call(self.nodes, self._absolute(request), self.route, timeout or self.tuning.timeout, deadline or self.deadline)

    def read(self, path: str, query: Query) -> Operation[Response]:
        return self._send(Request("GET", f"{self.namespace.path}/{path}", self.tuning.for_read(query)))

    def entry(self, path: str, key: Data, query: Query) -> Operation[Entry | None]:
        key = to_key(key)
        response = yield from ignoring("not_found", self.read(path, {"key": key, **query}))
        return from_body(key, response) if response else None

    def write(
        self,
        method: str,
        path: str,
        key: Data,
        query: Query,
        body: Data = b"",
        *,
        headers: dict[str, str] | None = None,
        repeat: Repeat = "numbered",
        commutes: bool = False,
    ) -> Operation[Response]:
        key = to_key(key)
        query = {"key": key, **query, "copies": self.tuning.copies}
        stored = (key,) if method in ("PUT", "POST") else ()
        if path in ("counters/", "sets/", "maps/"):
            footprint = Footprint(keys=(key,), additions=stored, commutes=commutes)
        else:
            footprint = Footprint(keys=(key,), puts=stored)
        return self._send(
            Request(method, f"{self.namespace.path}/{path}", query, headers or {}, to_bytes(body), repeat, footprint)
        )

    def _absolute(self, request: Request) -> Request:
        return request.changed(request.method, f"{self.namespace.path}/{request.path}", request.query, request.headers)
