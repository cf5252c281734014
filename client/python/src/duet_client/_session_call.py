"""A call for data. It waits for a slot, carries the session, and protects a write against its own late copies."""

import time

from ._effects import Operation, Wait, pause
from ._errors import DuetError, timed_out
from ._exchange import Attempt, Call, Request
from ._messages import Response
from ._nodes import Nodes, Queue, Route, SharedNamespace
from ._session import Session, Tokens, tokens_in
from ._tuning import Tuning
from ._unsettled import Footprint
from ._writes import NO_POSITION, Numbers

_HEADER_BYTES = 7000
"""The longest `Duet-Session`. By default, nginx refuses a line of 8 kB."""
_HEADER_TOKENS = 250
_LONGEST_WINDOW_MS = 30_000
_VERDICTS = ("compare_failed", "wrong_type", "aborted", "lease_not_found", "lease_exists")
"""The results of running a write on the data. A strong namespace remembers them for each numbered write."""


class SessionCall(Call):
    def __init__(
        self,
        nodes: Nodes,
        namespace: SharedNamespace,
        session: Session,
        tuning: Tuning,
        request: Request,
        route: Route,
        deadline: float | None,
    ) -> None:
        super().__init__(nodes, request, route, tuning.timeout, deadline)
        self._namespace = namespace
        self._writes = namespace.writes
        self._session = session
        self._tuning = tuning
        self._numbers: Numbers | None = None
        self._number = 0
        self._position: str | None = None
        self._window_ms = 1000 + len(request.body or b"") // 1000
        """The time that an unnumbered write may take to get its stamp."""

    def run(self) -> Operation[Response]:
        is_settled = False
        try:
            response = yield from super().run()
            is_settled = True
            return response
        except DuetError as error:
            is_settled = error.kind != "unknown"
            raise
        finally:
            if self._numbers:
                footprint = self._request.footprint
                may_undo = not is_settled and self._position and footprint and not footprint.commutes
                self._numbers.end(self._number, footprint if may_undo else None)

    def _attempt(self) -> Operation[Attempt]:
        footprint = self._request.footprint
        if self._request.stream and self._route.has_bad_gateway:
            yield from self._await_proxy()
        if footprint and not self.sent:
            yield from self._await_abandoned_writes(footprint)
        if footprint and (earlier := self._session.unsettled.limit(footprint)):
            yield from self._await_earlier_writes(earlier)

        slots = self._namespace.slots.get()[self._queue()]
        granted = slots.claim()
        try:
            if not granted.is_set:
                yield Wait(granted, self._queues_until)
            if not granted.is_set:
                raise timed_out("too many other requests for this namespace are under way")

            if footprint and not self.sent:
                yield from self._prepare_write()
            if self._request.needs_strong and not self._position:
                raise DuetError("unsupported", "caller", "the namespace is eventual")
            covered = self._session.tokens()
            tokens = covered if _fit(covered) else (yield from self._shorten(covered))
            token = (yield from self._log_in()) if self._nodes.login else self._nodes.token
            self._choose_node()

            request, limit = self._complete(tokens)
            attempt = yield from (self._send_with_limit(request, token, limit) if limit else self._send(request, token))
            self._learn(attempt, covered)
            return attempt
        finally:
            slots.leave(granted)

    def _queue(self) -> Queue:
        if self._request.query.get("local"):
            return "local"
        return "retry" if self.sent else "first"

    def _await_proxy(self) -> Operation[None]:
        """Repeats a short request until the proxy reaches a node.

        nginx tries a failed node with one request every ten seconds, and trusts the node again when that request ends.
        A watch does not end. If watches took these turns, the node would stay closed to all other requests.
        """
        try:
            yield from self._aside(Request("GET", "/v1/ready"))
        except DuetError as error:
            # Nodes of release 0.3 lack this route, but their refusal serves as well.
            if error.is_passing:
                raise

    def _await_abandoned_writes(self, footprint: Footprint) -> Operation[None]:
        """Waits until no numbered write whose caller has left can run after this one."""
        numbers = self._writes.numbers.get()
        while ended := numbers.obstacle(footprint):
            yield Wait(ended, self._last_start)
            if not ended.is_set:
                raise timed_out("a cancelled or unanswered write of this client may still run")

    def _await_earlier_writes(self, limit: int) -> Operation[None]:
        """Waits until no unsettled write of the same keys can run. The node would wait too, but within one attempt's time."""
        now = self._nodes.clock.now()
        wait = 0 if now is None else (limit - now) / 1000
        if wait > 0:
            if time.monotonic() + wait >= self._last_start:
                raise timed_out("an earlier write of this session may still run")
            yield pause(wait)

    def _prepare_write(self) -> Operation[None]:
        """Numbers the write, and makes sure that it cannot run before the client knows the cluster's time."""
        clock = self._nodes.clock
        if self._request.repeat == "numbered":
            numbers = self._writes.numbers.get()
            self._number = numbers.begin()
            self._numbers = numbers
            self._position = self._writes.position or (NO_POSITION if clock.is_stale else None)
        elif clock.is_stale:
            yield from self._empty_batch([])

    def _shorten(self, tokens: Tokens) -> Operation[Tokens]:
        """Lets a node join tokens until they fit into one header."""
        while not _fit(tokens):
            part = _fitting(tokens)
            response = yield from self._empty_batch(part)
            joined = tokens_in(response.headers.get("duet-session", ""))
            if not 0 < len(joined) < len(part):
                raise DuetError("too_large", "caller", "the session is too long; keep a separate text for each namespace")
            tokens = tokens.difference(part) | joined
        return tokens

    def _empty_batch(self, tokens: list[str]) -> Operation[Response]:
        """Sends the one request for data that needs no permission for any key."""
        request = Request("POST", f"{self._namespace.path}/batch", headers={"duet-session": ",".join(tokens)}, body=b"{}")
        response = yield from self._aside(request)
        self._nodes.clock.note(response)
        return response

    def _send_with_limit(self, request: Request, token: str | None, limit: int) -> Operation[Attempt]:
        """Sends an unnumbered write. Unless its outcome becomes certain, the session remembers the limit."""
        is_settled = False
        try:
            attempt = yield from self._send(request, token)
            is_settled = attempt.error is None or attempt.error.kind != "unknown"
            return attempt
        except DuetError:
            is_settled = True
            raise
        finally:
            if request.footprint and not is_settled:
                self._session.unanswered(request.footprint, limit, self._namespace.path.rpartition("/")[2])

    def _complete(self, tokens: Tokens) -> tuple[Request, int | None]:
        """Returns the request for this attempt, and the time before which the node must stamp it."""
        request = self._request
        method = request.method
        query = request.query
        headers = dict(request.headers)
        limit = None

        if self._numbers and self._position:
            headers |= self._numbers.headers(self._number, self._position)

        if request.footprint and (now := self._nodes.clock.now()) is not None:
            # nginx repeats a PUT or a DELETE on another node, and hides that the first copy may have run.
            if method in ("PUT", "DELETE"):
                query = {**query, "_method": method}
                method = "POST"
            if after := self._session.unsettled.limit(request.footprint):
                tokens = tokens | {f"after.{after}"}
            if not self._position:
                limit = max(now, after) + self._window_ms
                headers["duet-before-ms"] = str(limit)

        if tokens:
            headers["duet-session"] = ",".join(tokens)
        return request.changed(method, request.path, query, headers), limit

    def _learn(self, attempt: Attempt, covered: Tokens) -> None:
        response = attempt.response
        self._nodes.clock.note(response)
        if "duet-node" in response.headers:
            self._nodes.ids[self._node] = response.headers["duet-node"]
        self._tuning.note(response)
        self._session.answered(covered, response.headers.get("duet-session", ""))

        if attempt.error is None:
            self._writes.position = response.headers.get("duet-position")
        elif attempt.error.code == "late":
            self._window_ms = min(2 * self._window_ms, _LONGEST_WINDOW_MS)
            attempt.is_corrected = True
        elif self._needs_new_position(attempt.error):
            self._position = self._writes.position = response.headers.get("duet-position")
            self._may_have_run = False
            attempt.is_corrected = True

    def _needs_new_position(self, error: DuetError) -> bool:
        """Returns whether the position is outdated, and no copy with it can have run."""
        if not self._position:
            return False
        if error.code == "session_expired":
            return not self._may_have_run or self._position == NO_POSITION
        return error.code == "epoch_changed"

    def _covers_all_copies(self, error: DuetError) -> bool:
        return self._position is not None and error.code in _VERDICTS

    def _may_repeat(self, error: DuetError) -> bool:
        return super()._may_repeat(error) or (self._position is not None and error.code != "session_expired")


def _fit(tokens: Tokens) -> bool:
    """Returns whether all tokens fit into one header."""
    return len(tokens) <= _HEADER_TOKENS and len(",".join(tokens)) < _HEADER_BYTES


def _fitting(tokens: Tokens) -> list[str]:
    """Returns as many tokens as fit into one header."""
    part: list[str] = []
    size = 0
    for token in tokens:
        size += len(token) + 1
        if size > _HEADER_BYTES or len(part) == _HEADER_TOKENS:
            break
        part.append(token)
    return part
