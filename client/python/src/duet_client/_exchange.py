"""Sends a request to one node after another, as long as that is safe. docs/http.md has the rules.

This module does no input or output. An operation is a generator: it yields a request or a pause, and gets the answer.
The blocking client and that for asyncio run the same generators.
"""

import random
import time
from collections.abc import Callable, Generator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Literal, TypeVar
from urllib.parse import quote, urlencode

import httpx

from ._errors import CompareFailed, DuetError, OutcomeUnknown, problem
from ._session import Session, Writes
from ._values import span, to_json

T = TypeVar("T")
Operation = Generator[httpx.Request | float, Any, T]
Query = Mapping[str, object]
Repeat = Literal["always", "numbered", "idempotent", "never"]
"""Whether a request is sent again after it may have run."""

IN_FLIGHT = 64
"""Requests for data that are sent at a time. This limits the tokens of a session, too."""
LIMITS = httpx.Limits(max_connections=None, max_keepalive_connections=IN_FLIGHT)
_LOGIN = "/v1/login"
_UNSENT = (httpx.ConnectError, httpx.ConnectTimeout, httpx.PoolTimeout)


@dataclass(frozen=True)
class Request:
    method: str
    path: str
    repeat: Repeat = "always"
    query: Query = field(default_factory=dict)
    headers: Mapping[str, str] = field(default_factory=dict)
    body: bytes | None = None
    session: Session | None = None
    timeout: float | None = None
    wait: float = 0
    """The time for which the server may hold the request."""
    on_answer: Callable[[httpx.Response], None] = lambda _: None


def is_stream(response: httpx.Response) -> bool:
    return bool(response.headers.get("content-type") == "text/event-stream")


class Nodes:
    """The addresses of a cluster, and the state that all requests share."""

    def __init__(
        self, addresses: str | Sequence[str], user: str | None, password: str | None, token: str | None, timeout: float
    ) -> None:
        listed = addresses.split(",") if isinstance(addresses, str) else addresses
        self._addresses = [address.strip().rstrip("/") for address in listed]
        if not listed or not all(address.startswith(("http://", "https://")) for address in self._addresses):
            raise ValueError("a client needs addresses such as http://127.0.0.1:7480")
        if (user is None) != (password is None) or token == "":
            raise ValueError("give both a user and a password, or a token that is not empty")
        self._login = None if password is None else Request("POST", _LOGIN, body=to_json({"user": user, "password": password}))
        self._token = token
        self._login_ends = 0.0
        self._timeout = timeout
        self._current = 0
        self._sessions: dict[str, Session] = {}

    def session(self, namespace: str) -> Session:
        return self._sessions.get(namespace) or self._sessions.setdefault(namespace, Session(Writes()))

    def rotate(self, failed: int | None = None) -> None:
        """Lets the next request begin with another node."""
        if failed in (None, self._current):
            self._current = (self._current + 1) % len(self._addresses)

    def send(self, request: Request) -> Operation[httpx.Response]:
        if request.session and request.repeat == "numbered":
            with request.session.writes.number() as number:
                return (yield from self._retry(request, number, request.session.writes.position))
        return (yield from self._retry(request, 0, None))

    def _retry(self, request: Request, number: int, position: str | None) -> Operation[httpx.Response]:
        session, timeout = request.session, request.timeout or self._timeout
        deadline, may_have_run, rounds = time.monotonic() + timeout, False, 0
        may_defer = bool(request.query.get("defer"))
        uses_outbox = may_defer or request.query.get("deferred")
        node = self._current
        while True:
            outbox = session.writes.outbox if session and uses_outbox else None
            if may_defer and may_have_run:
                # Only the same node knows whether it has deferred the earlier copy.
                copy = replace(request, query={**request.query, "defer": "repeated"})
            else:
                copy = request
                node = outbox.node if outbox else self._current
            shown, headers = session.tokens() if session else set(), dict(request.headers)
            if shown:
                headers["duet-session"] = ",".join(shown)
            if session and position:
                headers |= session.writes.headers(number, position)
            response, error = yield from self._attempt(self._addresses[node], copy, headers, min(timeout / 3, 60))
            request.on_answer(response)
            # After `epoch_changed`, no copy has run. After `session_expired`, only this copy is known not to have.
            code = error and error.code
            is_outdated = position and (code == "epoch_changed" or (code == "session_expired" and not may_have_run))
            if session:
                session.answered(shown, response.headers.get("duet-session", ""))
                if not error or is_outdated:
                    position = session.writes.position = response.headers.get("duet-position")
                    may_have_run = False
            if not error:
                if session and may_defer:
                    session.writes.submitted(node, response.status_code == httpx.codes.ACCEPTED, outbox)
                return response
            if error.is_passing and not is_outdated:
                self.rotate(node)
            may_have_run |= error.kind == "unknown" and request.repeat != "always"
            delay, rounds = self._delay(response, rounds), rounds + 1
            is_safe = not may_have_run or request.repeat == "idempotent" or (position and code != "session_expired")
            if not error.is_passing or not is_safe or time.monotonic() + delay >= deadline:
                if session and outbox and may_defer and error.code == "unreachable":
                    # A node that is down must not hold the client while the others have a quorum.
                    session.writes.outbox = None
                raise _final_error(error, may_have_run)
            yield delay

    def _delay(self, response: httpx.Response, rounds: int) -> float:
        if response.status_code == 429 and response.headers.get("retry-after", "").isdigit():
            return float(response.headers["retry-after"])
        return 0.0 if rounds < len(self._addresses) else random.uniform(0.004, 0.008) * (1 << min(rounds, 6))

    def _attempt(
        self, address: str, request: Request, headers: dict[str, str], patience: float
    ) -> Operation[tuple[httpx.Response, DuetError | None]]:
        try:
            token = None if request.path == _LOGIN else (yield from self._log_in())
        except DuetError as refusal:
            return httpx.Response(0), refusal
        if token:
            headers["authorization"] = f"Bearer {token}"
        # The node's own timeout says more than ours, so it comes first.
        query = {name: value for name, value in request.query.items() if value is not None and value is not False} | {
            "timeout": span(0.8 * patience)
        }
        url = f"{address}{request.path}?{urlencode(query, safe='/', quote_via=quote)}"
        extensions = {"timeout": httpx.Timeout(patience, read=patience + request.wait).as_dict()}
        try:
            answer = yield httpx.Request(request.method, url, headers=headers, content=request.body, extensions=extensions)
        except httpx.InvalidURL as fault:
            return httpx.Response(0), DuetError("invalid_request", "caller", str(fault))
        if isinstance(answer, Exception):
            return httpx.Response(0), DuetError(
                "unreachable", "retry" if isinstance(answer, _UNSENT) else "unknown", f"{address}: {answer!r}"
            )
        if answer.is_success or answer.status_code == httpx.codes.NOT_MODIFIED:
            return answer, None
        error = problem(answer.status_code, answer.content)
        if self._login and error.code == "invalid_token":
            self._token = None if self._token == token else self._token
            error.kind = "retry"
        return answer, error

    def _log_in(self) -> Operation[str | None]:
        # A password takes the node long to check, so requests wait for a login that is under way.
        awaited = self._login_ends
        while not self._token and time.monotonic() < awaited == self._login_ends:
            yield 0.01
        if self._login and not self._token:
            self._login_ends = time.monotonic() + 1
            try:
                self._token = (yield from self.send(self._login)).json()["token"]
            finally:
                self._login_ends = 0
        return self._token


def _final_error(error: DuetError, may_have_run: bool) -> DuetError:
    """Returns the error for the caller. If a copy may have run, it never says that nothing was done."""
    # A failed comparison is remembered, so it is the answer to every copy.
    if may_have_run and not isinstance(error, CompareFailed):
        return OutcomeUnknown("outcome_unknown", "unknown", f"the write may have run: {error}")
    return DuetError(error.code, "retry", str(error)) if error.kind == "unknown" else error


def ignoring(code: str, operation: Operation[T]) -> Operation[T | None]:
    """Turns the error with this code into `None`."""
    try:
        return (yield from operation)
    except DuetError as error:
        if error.code != code:
            raise
        return None
