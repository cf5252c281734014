"""Deferred writes: a strong namespace accepts work without its quorum."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote

from ._arguments import flag, string
from ._batches import Batch
from ._effects import Operation
from ._errors import invalid
from ._exchange import Request, ignoring
from ._target import Target
from ._values import BatchResult, from_batch
from .step import Step
from .when import Condition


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


@dataclass(frozen=True)
class DeferredWrites:
    """The deferred writes of a namespace, in the order of their tickets."""

    writes: list[DeferredWrite]
    silent: list[int]
    """The nodes that have not answered. Their writes are missing."""


def run_or_defer(
    target: Target, steps: Iterable[Step], *, conditions: Iterable[Condition] = ()
) -> Operation[BatchResult | Deferred]:
    """Runs steps atomically if the conditions hold. Without a quorum, one node stores them instead, if the namespace allows it.

    If the steps would be deferred, but a condition fails on the data of that node, it raises `CompareFailed`.
    """
    answer = yield from Batch(conditions, steps).send(target, defer=True)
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


def run_again(target: Target, ticket: str) -> Operation[None]:
    """Runs a refused write on the present values, and dismisses it. If a condition fails, it raises `CompareFailed`."""
    yield from target.send(Request("POST", _path(ticket), repeat="never"))


def dismiss_deferred(target: Target, ticket: str) -> Operation[None]:
    """Removes a refused write from the list."""
    yield from target.send(Request("DELETE", _path(ticket)))


def _path(ticket: str) -> str:
    if not string(ticket, "ticket").strip("."):
        raise invalid("a ticket is a node and a number, such as 3-17")
    return f"deferred/{quote(ticket, safe='')}"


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
    )
