"""The steps of batches and transactions."""

from typing import NewType

from ._values import Data, span

Step = NewType("Step", dict[str, object])


def get(key: Data) -> Step:
    return Step({"get": {"key": key}})


def put(key: Data, value: Data, *, ttl: float | None = None, lease: str | None = None) -> Step:
    """Writes a value. `lease` is the id of a lease."""
    return Step({"put": {"key": key, "value": value, "ttl": span(ttl), "lease": lease}})


def delete(key: Data) -> Step:
    return Step({"delete": {"key": key}})


def delete_prefix(prefix: Data) -> Step:
    """Deletes up to 10,000 keys. The result says whether there are more."""
    return Step({"delete_prefix": {"prefix": prefix}})


def add(key: Data, amount: int = 1, *, field: Data | None = None, id: Data | None = None) -> Step:
    """Adds to a counter, or to a field of a map. With an `id`, the addition counts once."""
    return Step({"add": {"key": key, "amount": amount, "field": field, "id": id}})


def get_counter(key: Data) -> Step:
    return Step({"get_counter": {"key": key}})


def add_member(key: Data, member: Data) -> Step:
    return Step({"add_member": {"key": key, "member": member}})


def remove_member(key: Data, member: Data) -> Step:
    return Step({"remove_member": {"key": key, "member": member}})


def get_field(key: Data, field: Data) -> Step:
    return Step({"get_field": {"key": key, "field": field}})


def set_field(key: Data, field: Data, value: Data) -> Step:
    return Step({"set_field": {"key": key, "field": field, "value": value}})


def remove_field(key: Data, field: Data) -> Step:
    return Step({"remove_field": {"key": key, "field": field}})


def expire(key: Data, ttl: float | None) -> Step:
    """Sets the lifetime of a counter, a set or a map."""
    return Step({"expire": {"key": key, "ttl": span(ttl) or "never"}})
