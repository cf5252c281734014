"""Batches and transactions."""

from collections.abc import Iterable
from typing import Any

from ._effects import Operation
from ._exchange import Repeat, Request
from ._target import Target
from ._unsettled import Footprint
from ._values import BatchResult, from_batch, from_text, to_json
from .step import Step
from .when import Condition

_READS = {"get", "get_counter", "get_field"}
_WRITES = {
    "put",
    "delete",
    "delete_prefix",
    "add",
    "set_counter",
    "add_member",
    "remove_member",
    "set_field",
    "remove_field",
    "expire",
}
_ADDITIONS = {"add", "set_counter", "add_member", "set_field"}
_CONDITIONS = {
    "exists",
    "absent",
    "version",
    "value",
    "has_member",
    "lacks_member",
    "field",
    "lacks_field",
    "at_least",
    "at_most",
}


def batch(target: Target, steps: Iterable[Step]) -> Operation[BatchResult]:
    """Runs steps in one request. In a strong namespace, they are atomic."""
    return transaction(target, (), steps)


def transaction(
    target: Target, conditions: Iterable[Condition], then: Iterable[Step], otherwise: Iterable[Step] = ()
) -> Operation[BatchResult]:
    """Runs one of two lists of steps, atomically. It needs a strong namespace."""
    return from_batch((yield from Batch(conditions, then, otherwise).send(target)))


class Batch:
    """Checked conditions and steps."""

    def __init__(self, conditions: Iterable[Condition], then: Iterable[Step], otherwise: Iterable[Step] = ()) -> None:
        self.conditions = _checked(conditions, _CONDITIONS, "conditions from the module `when`")
        self.then = _checked(then, _READS | _WRITES, "steps from the module `step`")
        self.otherwise = _checked(otherwise, _READS | _WRITES, "steps from the module `step`")

    def send(self, target: Target, *, defer: bool = False, needs_strong: bool = False) -> Operation[dict[str, Any]]:
        steps = [item for one in self.then + self.otherwise for item in one.items()]
        writes = [(kind, fields) for kind, fields in steps if kind in _WRITES]
        footprint = Footprint(
            keys=tuple(from_text(fields.get("key")) for kind, fields in writes if kind != "delete_prefix"),
            prefixes=tuple(from_text(fields.get("prefix")) for kind, fields in writes if kind == "delete_prefix"),
            puts=tuple(from_text(fields.get("key")) for kind, fields in writes if kind == "put"),
            additions=tuple(from_text(fields.get("key")) for kind, fields in writes if kind in _ADDITIONS),
            commutes=all(kind == "add" for kind, _ in writes),
        )
        repeat: Repeat = "numbered" if writes else "always"

        query = target.tuning.for_read({"copies": target.tuning.copies, "defer": defer})
        body = to_json({"if": self.conditions, "then": self.then, "else": self.otherwise})
        request = Request("POST", "batch", query, body=body, repeat=repeat, footprint=footprint if writes else None)
        request.needs_strong = needs_strong
        return dict((yield from target.send(request)).json())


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
