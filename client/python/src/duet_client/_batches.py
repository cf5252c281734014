"""Batches and transactions."""

from collections.abc import Iterable
from dataclasses import replace
from itertools import islice
from typing import Any

from . import step
from ._effects import Operation
from ._errors import DuetError, OutcomeUnknown
from ._exchange import Repeat, Request
from ._target import Target
from ._unsettled import Footprint
from ._values import BatchResult, from_batch, from_text, to_json
from .step import Step
from .when import Condition

_MOST_STEPS = 1024
_READS = {"get", "get_counter", "get_field"}
_WRITES = {"put", "delete", "delete_prefix", "add", "add_member", "remove_member", "set_field", "remove_field", "expire"}
_CONDITIONS = {"exists", "absent", "version", "value", "has_member", "lacks_member", "at_least", "at_most"}


def batch(target: Target, steps: Iterable[Step]) -> Operation[BatchResult]:
    """Runs steps in one request. In a strong namespace, they are atomic."""
    return transaction(target, (), steps)


def transaction(
    target: Target, conditions: Iterable[Condition], then: Iterable[Step], otherwise: Iterable[Step] = ()
) -> Operation[BatchResult]:
    """Runs one of two lists of steps, atomically. It needs a strong namespace."""
    whole = Batch(conditions, then, otherwise)
    deletes = [_unsettled_deletes(target, one) for one in whole.then]
    if whole.conditions or whole.otherwise or not any(deletes):
        return from_batch((yield from whole.send(target)))
    if len(whole.then) + sum(map(len, deletes)) <= _MOST_STEPS:
        return (yield from _with_deletes(target, whole.then, deletes))
    return (yield from _after_deletes(target.with_deadline(), whole, [one for group in deletes for one in group]))


class Batch:
    """Checked conditions and steps."""

    def __init__(self, conditions: Iterable[Condition], then: Iterable[Step], otherwise: Iterable[Step] = ()) -> None:
        self.conditions = _checked(conditions, _CONDITIONS, "conditions from the module `when`")
        self.then = _checked(then, _READS | _WRITES, "steps from the module `step`")
        self.otherwise = _checked(otherwise, _READS | _WRITES, "steps from the module `step`")

    def send(self, target: Target, *, defer: bool = False) -> Operation[dict[str, Any]]:
        steps = [item for one in self.then + self.otherwise for item in one.items()]
        writes = [(kind, fields) for kind, fields in steps if kind in _WRITES]
        footprint = Footprint(
            keys=tuple(from_text(fields.get("key")) for kind, fields in writes if kind != "delete_prefix"),
            prefixes=tuple(from_text(fields.get("prefix")) for kind, fields in writes if kind == "delete_prefix"),
            commutes=all(kind == "add" for kind, _ in writes),
        )
        repeat: Repeat = "numbered" if writes else "always"

        query = target.tuning.for_read({"copies": target.tuning.copies, "defer": defer})
        body = to_json({"if": self.conditions, "then": self.then, "else": self.otherwise})
        request = Request("POST", "batch", query, body=body, repeat=repeat, footprint=footprint if writes else None)
        return dict((yield from target.send(request)).json())


def _unsettled_deletes(target: Target, one: dict[str, Any]) -> list[Step]:
    """Returns the single deletes that a step needs. The delete of a prefix alone would miss a key whose put arrives later."""
    if "delete_prefix" not in one:
        return []
    prefix = from_text(one["delete_prefix"].get("prefix"))
    return [step.delete(key) for key in target.session.unsettled.keys_below(prefix)]


def _with_deletes(target: Target, steps: list[Step], deletes: list[list[Step]]) -> Operation[BatchResult]:
    """Runs each step followed by its single deletes, and hides their results."""
    groups = [[one, *more] for one, more in zip(steps, deletes, strict=True)]
    done = from_batch((yield from Batch((), (one for group in groups for one in group)).send(target)))

    results = iter(done.results)
    grouped = [list(islice(results, len(group))) for group in groups]
    return replace(done, results=[group[0] for group in grouped])


def _after_deletes(target: Target, whole: Batch, deletes: list[Step]) -> Operation[BatchResult]:
    """Runs single deletes that do not fit into a batch, and then the batch."""
    has_deleted = False
    try:
        for start in range(0, len(deletes), _MOST_STEPS):
            yield from Batch((), deletes[start : start + _MOST_STEPS]).send(target)
            has_deleted = True
        return from_batch((yield from whole.send(target)))
    except DuetError as error:
        if not has_deleted:
            raise
        raise OutcomeUnknown("outcome_unknown", "unknown", f"a part of the batch has run: {error}") from error


def _checked(items: Iterable[object], kinds: set[str], expected: str) -> list[Any]:
    listed = list(items)
    for item in listed:
        if not _is_one_of(item, kinds):
            raise TypeError(f"expected a list of {expected}, but it contains {item!r:.60}")
    return listed


def _is_one_of(item: object, kinds: set[str]) -> bool:
    if not isinstance(item, dict) or len(item) != 1:
        return False
    [(kind, fields)] = item.items()
    return kind in kinds and isinstance(fields, dict)
