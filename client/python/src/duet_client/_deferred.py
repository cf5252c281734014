"""Deferred writes: a strong namespace accepts work without its quorum."""

import time
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any, Literal
from urllib.parse import quote

from ._arguments import flag, seconds, string
from ._batches import Batch
from ._effects import Operation
from ._errors import DuetError, invalid
from ._exchange import Query, Request, ignoring
from ._lists import Pages
from ._target import Target
from ._values import BatchResult, from_batch
from .step import Step
from .when import Condition

_LONGEST_WAIT = 20.0
"""The time for which one request waits for news."""


@dataclass(frozen=True)
class Deferred:
    """A write that one node has synced. It has not run yet, and may be refused."""

    ticket: str


@dataclass(frozen=True)
class DeferredWrite:
    """A write that waits or was refused."""

    ticket: str
    node: int
    reason: str | None
    """The code of the refusal, such as `condition`, or `None` while the write waits."""
    detail: str | None
    """The reason, for people."""
    user: str | None
    deferred: float
    """The time at which it was deferred, in seconds since 1970."""
    conditions: list[dict[str, Any]]
    steps: list[dict[str, Any]]
    """The conditions and the steps are the JSON of the HTTP API."""
    otherwise: list[dict[str, Any]] = field(default_factory=list)
    otherwise_ran: bool = False
    """Whether the steps `otherwise` have run in place of the refused ones."""
    failed: dict[str, Any] | None = None
    """The condition that does not hold, or the step that would replace an unseen value."""


@dataclass(frozen=True)
class Fate:
    """What has become of a ticket."""

    state: Literal["waiting", "booked", "refused", "dismissed"]
    write: DeferredWrite | None
    """The write, if it waits or is refused."""


@dataclass(frozen=True)
class DeferredWrites:
    """The deferred writes of a namespace, in the order of their tickets."""

    writes: list[DeferredWrite]
    silent: list[int]
    """The nodes that have not answered. Their writes are missing."""


def run_or_defer(
    target: Target, steps: Iterable[Step], *, conditions: Iterable[Condition] = (), otherwise: Iterable[Step] = ()
) -> Operation[BatchResult | Deferred]:
    """Runs steps atomically if the conditions hold. Without a quorum, one node stores them instead, if the namespace allows it.

    The steps `otherwise` run instead if a condition fails, or if the deferred steps are refused. Without them, a condition
    that fails on the data of a cut-off node raises `CompareFailed`.
    """
    answer = yield from Batch(conditions, steps, otherwise).send(target, defer=True)
    return Deferred(answer["deferred"]) if "deferred" in answer else from_batch(answer)


def deferred_writes(target: Target, *, refused: bool = False) -> Operation[DeferredWrites]:
    """Lists the writes that wait or were refused, on all nodes. With `refused`, it leaves out those that wait."""
    writes: list[DeferredWrite] = []
    silent: set[int] = set()
    cursor = None
    target = target.with_deadline()
    while True:
        query = {"refused": flag(refused, "refused"), "cursor": cursor}
        page = (yield from target.send(Request("GET", "deferred", query))).json()
        writes.extend(map(_from_listed, page["writes"]))
        silent.update(page["silent"])
        if (cursor := page["next"]) is None:
            return DeferredWrites(writes, sorted(silent))


def deferred_write(target: Target, ticket: str) -> Operation[DeferredWrite | None]:
    """Returns the write of a ticket, or `None` if it has run or was dismissed."""
    found = yield from ignoring("not_found", target.send(Request("GET", _path(ticket))))
    return _from_listed(found.json()) if found else None


def fate(target: Target, ticket: str, *, wait: float = 0) -> Operation[Fate]:
    """Returns what has become of a ticket. While its write waits, so does this call, for up to `wait` seconds."""
    until = time.monotonic() + seconds(wait, "wait")
    while True:
        found = yield from _await_news(target, _path(ticket, "tickets"), {}, until - time.monotonic())
        if found["state"] != "waiting" or time.monotonic() >= until:
            return Fate(found["state"], _from_listed(found["write"]) if "write" in found else None)


def refusals(target: Target) -> Pages[DeferredWrite]:
    """Follows the refused writes: first those that are listed, and then each new one. It never ends, and outlasts outages."""

    def page(since: str | None) -> Operation[tuple[list[DeferredWrite], str | None]]:
        try:
            found = yield from _await_news(target, "refusals", {"since": since or None}, _LONGEST_WAIT)
        except DuetError as error:
            if not error.is_passing:
                raise
            return [], since or ""
        return [_from_listed(write) for write in found["writes"]], found["since"]

    return page


def run_again(target: Target, ticket: str) -> Operation[None]:
    """Runs a refused write on the present values, and dismisses it. If a condition fails, it raises `CompareFailed`."""
    yield from target.send(Request("POST", _path(ticket), repeat="never"))


def dismiss_deferred(target: Target, ticket: str) -> Operation[None]:
    """Removes a refused write from the list."""
    yield from target.send(Request("DELETE", _path(ticket)))


def _await_news(target: Target, path: str, query: Query, wait: float) -> Operation[Any]:
    """Sends a request that the node may hold."""
    wait = min(max(wait, 0), _LONGEST_WAIT)
    request = Request("GET", path, query, wait_until=time.monotonic() + wait)
    return (yield from target.call(request, deadline=target.ends() + wait).run()).json()


def _path(ticket: str, folder: str = "deferred") -> str:
    if not string(ticket, "ticket").strip("."):
        raise invalid("a ticket is a node and a number, such as 3-17")
    return f"{folder}/{quote(ticket, safe='')}"


def _from_listed(found: dict[str, Any]) -> DeferredWrite:
    return DeferredWrite(
        ticket=found["ticket"],
        node=found["node"],
        reason=found.get("reason"),
        detail=found.get("detail"),
        user=found.get("user"),
        deferred=found["deferred_ms"] / 1000,
        conditions=found["if"],
        steps=found["then"],
        otherwise=found.get("else", []),
        otherwise_ran=found.get("else_ran", False),
        failed=found.get("failed"),
    )
