"""The conditions of transactions. An absent counter or field counts as 0."""

from typing import NewType

from ._arguments import Data, integer, key_text, opaque, to_text, wrong_type
from ._locks import LockBase

Condition = NewType("Condition", dict[str, object])


def exists(key: Data) -> Condition:
    return Condition({"exists": {"key": key_text(key)}})


def absent(key: Data) -> Condition:
    return Condition({"absent": {"key": key_text(key)}})


def version(key: Data, expected: str) -> Condition:
    return Condition({"version": {"key": key_text(key), "is": opaque(expected, "expected")}})


def value(key: Data, expected: Data) -> Condition:
    return Condition({"value": {"key": key_text(key), "is": to_text(expected, "expected")}})


def has_member(key: Data, member: Data) -> Condition:
    return Condition({"has_member": {"key": key_text(key), "member": to_text(member, "member")}})


def lacks_member(key: Data, member: Data) -> Condition:
    return Condition({"lacks_member": {"key": key_text(key), "member": to_text(member, "member")}})


def field(key: Data, field: Data, expected: Data) -> Condition:
    """Demands that a field of a map has this value."""
    return Condition({"field": {"key": key_text(key), "field": to_text(field, "field"), "is": to_text(expected, "expected")}})


def lacks_field(key: Data, field: Data) -> Condition:
    return Condition({"lacks_field": {"key": key_text(key), "field": to_text(field, "field")}})


def at_least(key: Data, number: int, *, field: Data | None = None) -> Condition:
    return Condition({"at_least": _bound(key, number, field)})


def at_most(key: Data, number: int, *, field: Data | None = None) -> Condition:
    return Condition({"at_most": _bound(key, number, field)})


def holds(lock: LockBase) -> Condition:
    """Demands that a lock of the same namespace is still held when the transaction runs."""
    if not isinstance(lock, LockBase):
        raise wrong_type("lock", "a Lock", lock)
    return version(lock.key, lock.version)


def _bound(key: Data, number: int, field: Data | None) -> dict[str, object]:
    return {
        "key": key_text(key),
        "number": integer(number, "number"),
        "field": None if field is None else to_text(field, "field"),
    }
