"""The conditions of transactions. An absent counter or field counts as 0."""

from typing import NewType

from ._values import Data

Condition = NewType("Condition", dict[str, object])


def exists(key: Data) -> Condition:
    return Condition({"exists": {"key": key}})


def absent(key: Data) -> Condition:
    return Condition({"absent": {"key": key}})


def version(key: Data, expected: str) -> Condition:
    return Condition({"version": {"key": key, "is": expected}})


def value(key: Data, expected: Data) -> Condition:
    return Condition({"value": {"key": key, "is": expected}})


def has_member(key: Data, member: Data) -> Condition:
    return Condition({"has_member": {"key": key, "member": member}})


def lacks_member(key: Data, member: Data) -> Condition:
    return Condition({"lacks_member": {"key": key, "member": member}})


def at_least(key: Data, number: int, *, field: Data | None = None) -> Condition:
    return Condition({"at_least": {"key": key, "number": number, "field": field}})


def at_most(key: Data, number: int, *, field: Data | None = None) -> Condition:
    return Condition({"at_most": {"key": key, "number": number, "field": field}})
