"""The steps of batches and transactions."""

from typing import NewType

from ._arguments import Data, exclusive, integer, key_text, to_text, ttl_span
from ._leases import LeaseBase, lease_id

Step = NewType("Step", dict[str, object])


def get(key: Data) -> Step:
    return Step({"get": {"key": key_text(key)}})


def put(key: Data, value: Data, *, ttl: float | None = None, lease: LeaseBase | str | None = None) -> Step:
    """Writes a value. `lease` is a lease or its id."""
    exclusive(ttl=ttl, lease=lease)
    return Step({"put": {"key": key_text(key), "value": to_text(value), "ttl": ttl_span(ttl), "lease": lease_id(lease)}})


def delete(key: Data) -> Step:
    return Step({"delete": {"key": key_text(key)}})


def delete_prefix(prefix: Data) -> Step:
    """Deletes up to 10,000 keys. The result says whether there are more."""
    return Step({"delete_prefix": {"prefix": to_text(prefix, "prefix")}})


def add(key: Data, amount: int = 1, *, field: Data | None = None, id: Data | None = None) -> Step:
    """Adds to a counter, or to a field of a map. With an `id`, the addition counts once."""
    addition = {
        "key": key_text(key),
        "amount": integer(amount, "amount"),
        "field": None if field is None else to_text(field, "field"),
        "id": None if id is None else key_text(id, "id"),
    }
    return Step({"add": addition})


def get_counter(key: Data) -> Step:
    return Step({"get_counter": {"key": key_text(key)}})


def set_counter(key: Data, number: int) -> Step:
    return Step({"set_counter": {"key": key_text(key), "number": integer(number, "number")}})


def add_member(key: Data, member: Data) -> Step:
    return Step({"add_member": {"key": key_text(key), "member": to_text(member, "member")}})


def remove_member(key: Data, member: Data) -> Step:
    return Step({"remove_member": {"key": key_text(key), "member": to_text(member, "member")}})


def get_field(key: Data, field: Data) -> Step:
    return Step({"get_field": {"key": key_text(key), "field": to_text(field, "field")}})


def set_field(key: Data, field: Data, value: Data) -> Step:
    return Step({"set_field": {"key": key_text(key), "field": to_text(field, "field"), "value": to_text(value)}})


def remove_field(key: Data, field: Data) -> Step:
    return Step({"remove_field": {"key": key_text(key), "field": to_text(field, "field")}})


def expire(key: Data, ttl: float | None) -> Step:
    """Sets the TTL of a counter, a set or a map."""
    return Step({"expire": {"key": key_text(key), "ttl": ttl_span(ttl) or "never"}})
