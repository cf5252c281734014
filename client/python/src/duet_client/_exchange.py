"""Sends a request to one node after another, as long as that is safe and time is left. docs/http.md has the rules."""

import enum
import math
import random
import time
from collections.abc import Mapping
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import Any, Literal
from urllib.parse import quote_from_bytes

from ._arguments import span, to_bytes
from ._effects import Operation, Send, pause, time_until
from ._errors import DuetError, OutcomeUnknown, invalid, problem, timed_out
from ._messages import Message, Response, Unanswered
from ._nodes import Nodes, Route
from ._unsettled import Footprint

Query = Mapping[str, object]
Repeat = Literal["always", "numbered", "idempotent", "never"]
"""Whether a request is sent again after it may have run."""

SILENCE = 25.0
"""The time after which a silent stream counts as broken. A node sends something at least every 20 seconds."""
_LOGIN = "/v1/login"
_LONGEST_URL = 65_536
_UNESCAPED = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789_./~-"
_LARGE_BODY = 65_536
_QUORUM_PATIENCE = 1.5
"""The time in which a call looks for a node with a quorum. An outage of a site lasts longer than any timeout."""


@dataclass(slots=True)
class Request:
    method: str
    path: str
    query: Query = field(default_factory=dict)
    headers: Mapping[str, str] = field(default_factory=dict)
    body: bytes | None = None
    repeat: Repeat = "always"
    footprint: Footprint | None = None
    """The keys, if this is a write of data."""
    wait_until: float | None = None
    """The time until which the node may hold a request for a lock."""
    stream: bool = False
    needs_strong: bool = False
    """Whether a numbered write fails as `unsupported` in an eventual namespace."""

    def changed(self, method: str, path: str, query: Query, headers: Mapping[str, str]) -> Request:
        """Returns a copy with other parts. `dataclasses.replace` would take a tenth of the time of a call."""
        return Request(
            method, path, query, headers, self.body, self.repeat, self.footprint, self.wait_until, self.stream, self.needs_strong
        )


@dataclass(slots=True)
class Attempt:
    """The result of sending a request once."""

    response: Response
    """The answer. Its status is 0 if there was none."""
    error: DuetError | None = None
    is_corrected: bool = False
    """Whether the client has removed the cause of the error, so that the same node can be asked again."""


class Call:
    """A request with all its attempts."""

    def __init__(
        self,
        nodes: Nodes,
        request: Request,
        route: Route | None = None,
        timeout: float | None = None,
        deadline: float | None = None,
    ) -> None:
        self.sent = 0.0
        """The time at which the last attempt began."""
        self._nodes = nodes
        self._request = request
        self._route = route or nodes.route
        self._timeout = timeout or nodes.timeout
        self._deadline = deadline or time.monotonic() + self._timeout
        # A later attempt could hardly succeed, but could leave the outcome of a write unknown.
        self._last_start = self._deadline - min(self._timeout / 10, 0.5)
        self._queues_until = self._last_start
        """The time until which the next attempt may wait behind other calls."""
        self._patience = min(self._timeout / 3, 60)
        self._node = self._route.first()
        self._failures = 0
        self._may_have_run = False
        self._has_renewed_token = False

    def run(self) -> Operation[Response]:
        """Returns a successful response, or raises the error for the caller."""
        reported: DuetError | None = None
        rounds = 0
        search_ends = time.monotonic() + _QUORUM_PATIENCE
        while True:
            attempt_began = time.monotonic()
            try:
                attempt = yield from self._attempt()
            except DuetError as unsent:
                if self.sent:
                    self._give_up(unsent)
                raise self._final(reported if reported and unsent.is_passing else unsent) from None

            error = attempt.error
            if error is None:
                if self._failures:
                    self._route.node = self._node
                return attempt.response

            # The reason of a node, such as `no_quorum`, says more than a dead node or the end of the time.
            is_hurried = self._deadline - attempt_began < self._patience
            is_vague = error.code in ("unreachable", "http_error") or (error.code == "timed_out" and is_hurried)
            if not error.is_passing or (not attempt.is_corrected and not (reported and is_vague)):
                reported = error
            self._may_have_run |= error.kind == "unknown" and self._request.repeat != "always"

            delay = self._delay(attempt.response, rounds)
            has_asked_all = self._failures + (not attempt.is_corrected) >= len(self._nodes.addresses)
            lacks_quorum = has_asked_all and reported is not None and reported.code == "no_quorum" and not self._may_have_run
            is_cut_off = lacks_quorum and time.monotonic() + delay > search_ends
            if is_cut_off or not (error.is_passing and self._may_repeat(error) and self._has_time(attempt, delay)):
                self._give_up(error)
                raise self._final(reported or error)

            if not attempt.is_corrected:
                self._change_node()
            # With hundreds of refused calls, the queue would keep each of them long after its search has ended.
            self._queues_until = min(search_ends, self._last_start) if lacks_quorum else self._last_start
            rounds += 1
            yield pause(delay)

    def _attempt(self) -> Operation[Attempt]:
        """Sends the request once. Raises `DuetError` only if nothing was sent."""
        token = yield from self._log_in()
        self._choose_node()
        return (yield from self._send(self._request, token))

    def _choose_node(self) -> None:
        # While this call was waiting, other calls may have found a better node.
        if not self.sent:
            self._node = self._route.first()

    def _change_node(self) -> None:
        self._failures += 1
        self._node = self._nodes.after(self._node)

    def _may_repeat(self, error: DuetError) -> bool:
        return not self._may_have_run or self._request.repeat == "idempotent"

    def _has_time(self, attempt: Attempt, delay: float) -> bool:
        start = time.monotonic() + delay
        if attempt.response.status and self._request.repeat != "always" and not self._may_have_run:
            # The next refusal may take as long as this one. Leaving before it would make a certain failure unknown.
            start += time.monotonic() - self.sent
        return start < self._last_start

    def _delay(self, response: Response, rounds: int) -> float:
        backoff = 0.0 if rounds < len(self._nodes.addresses) else random.uniform(0.004, 0.008) * (1 << min(rounds, 6))
        if response.status == HTTPStatus.TOO_MANY_REQUESTS and response.headers.get("retry-after", "").isdecimal():
            return max(backoff, float(response.headers["retry-after"]))
        return backoff

    def _give_up(self, error: DuetError) -> None:
        if error.kind != "caller":
            self._route.avoid(self._node)
        elif self._failures:
            # An answer such as `not_found` shows a working node.
            self._route.node = self._node

    def _final(self, error: DuetError) -> DuetError:
        """Returns the error for the caller. If a copy may have run, it never says that nothing was done."""
        if self._may_have_run and not self._covers_all_copies(error):
            return OutcomeUnknown("outcome_unknown", "unknown", f"the write may have run: {error}")
        return DuetError(error.code, "retry", str(error)) if error.kind == "unknown" else error

    def _covers_all_copies(self, error: DuetError) -> bool:
        """Returns whether the cluster gives this error to every copy of the write."""
        return False

    def _aside(self, request: Request) -> Operation[Response]:
        """Sends a request that this call needs first, within the same deadline."""
        return Call(self._nodes, request, self._route, self._timeout, self._deadline).run()

    def _log_in(self) -> Operation[str | None]:
        nodes = self._nodes
        if self._request.path == _LOGIN:
            return None

        # A password takes the node long to check, so calls wait for a login that is under way.
        # After each second, one of them tries as well, in case that login hangs.
        while not nodes.token and time.monotonic() < min(nodes.login_ends, self._last_start):
            yield pause(0.01)

        token = nodes.token
        if nodes.login and not token:
            nodes.login_ends = time.monotonic() + 1
            try:
                response = yield from self._aside(Request("POST", _LOGIN, body=nodes.login))
                token = nodes.token = response.json()["token"]
            finally:
                nodes.login_ends = 0
        return token

    def _send(self, request: Request, token: str | None) -> Operation[Attempt]:
        now = time.monotonic()
        if now >= self._last_start:
            raise timed_out("no time was left to send the request")

        self.sent = now
        patience = min(self._patience, self._deadline - self.sent)
        message = self._build(request, token, patience)
        try:
            answer = yield Send(message, self.sent + patience if request.stream else self._deadline, request.stream)
        except BaseException:
            # A caller with a shorter timeout of its own would otherwise never leave a paused node.
            if request.wait_until is None:
                self._route.avoid(self._node)
            raise

        if isinstance(answer, Unanswered):
            return self._unanswered(message, answer, token)
        return self._answered(answer, token)

    def _build(self, request: Request, token: str | None, patience: float) -> Message:
        # The node's own timeout says more than ours, so it comes first.
        query = {"timeout": f"{math.ceil(800 * patience)}ms", **request.query}
        silence = SILENCE if request.stream else patience
        if request.wait_until is not None:
            wait = max(time_until(request.wait_until), 0.001)
            query["wait"] = span(wait, "wait")
            silence += wait

        headers = [*self._nodes.headers, *request.headers.items()]
        if token:
            headers.append(("authorization", f"Bearer {token}"))

        given = [f"{name}={_parameter(value, name)}" for name, value in query.items() if value is not None and value is not False]
        address = self._nodes.addresses[self._node]
        target = f"{request.path}?{'&'.join(given)}"
        if len(address.text) + len(target) > _LONGEST_URL:
            raise invalid(f"the URL would have more than {_LONGEST_URL} characters")
        return Message(request.method, address, target, headers, request.body or b"", patience, silence)

    def _unanswered(self, message: Message, cause: Unanswered, token: str | None) -> Attempt:
        self._nodes.missed(self._node)
        if len(message.body) > _LARGE_BODY and cause.is_broken:
            # If a server refuses a token without reading the body, the reset of the connection can hide its answer.
            self._forget(token)

        detail = f"{message.address.origin}: {cause}"
        return Attempt(Response(0), DuetError("unreachable", "retry" if cause.is_unsent else "unknown", detail))

    def _answered(self, response: Response, token: str | None) -> Attempt:
        self._nodes.reached(self._node)
        self._route.has_bad_gateway = response.status == HTTPStatus.BAD_GATEWAY
        if response.has_other_method:
            detail = "a redirect has turned the request into a GET; give the client the final address"
            return Attempt(response, DuetError("http_error", "caller", detail))
        if response.is_success or response.status == HTTPStatus.NOT_MODIFIED:
            return Attempt(response)

        error = problem(response.status, response.content)
        if self._nodes.login and error.code == "invalid_token":
            self._forget(token)
            error = DuetError(error.code, "retry", str(error))
            # If the node refuses the new token as well, its users are outdated.
            is_first = not self._has_renewed_token
            self._has_renewed_token = True
            return Attempt(response, error, is_corrected=is_first)
        return Attempt(response, error)

    def _forget(self, token: str | None) -> None:
        if self._nodes.login and self._nodes.token == token:
            self._nodes.token = None


def ignoring[T](code: str, operation: Operation[T]) -> Operation[T | None]:
    """Turns the error with this code into `None`."""
    try:
        return (yield from operation)
    except DuetError as error:
        if error.code != code:
            raise
        return None


def _parameter(value: Any, name: str) -> str:
    if type(value) is str:
        value = value.encode()
    if type(value) is bytes:
        return quote_from_bytes(value) if value.strip(_UNESCAPED) else value.decode()
    if isinstance(value, enum.Enum):
        value = value.value
    return quote_from_bytes(to_bytes(str(value).lower() if isinstance(value, int | float) else value, name))
