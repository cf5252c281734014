"""The operations on counters, and on single members of sets and fields of maps."""

from typing import Unpack

from ._arguments import Data, integer, span, to_bytes, to_key, ttl_span
from ._effects import Operation
from ._exchange import Repeat
from ._options import ReadOne, parameters
from ._target import Target
from ._values import Entry, Window


def add(
    target: Target, key: Data, amount: int = 1, *, field: Data | None = None, ttl: float | None = None, id: Data | None = None
) -> Operation[int]:
    """Adds to a counter, or to a field of a map. Returns the sum. With an `id`, a retry within an hour is safe in both modes."""
    path = "counters/" if field is None else "maps/"
    query = {
        "field": None if field is None else to_bytes(field, "field"),
        "ttl": ttl_span(ttl),
        "id": None if id is None else to_key(id, "id"),
    }
    body = str(integer(amount, "amount"))
    repeat: Repeat = "numbered" if id is None else "idempotent"

    response = yield from target.write("POST", path, key, query, body, repeat=repeat, commutes=ttl is None)
    return int(response.content)


def add_in_window(target: Target, key: Data, window: float, amount: int = 1) -> Operation[Window]:
    """Counts an event of a time window, as a rate limiter does. The first event begins the window."""
    query = {"window": span(window, "window")}
    response = yield from target.write("POST", "counters/", key, query, str(integer(amount, "amount")))
    return Window(int(response.content), int(response.headers["duet-expires-ms"]) / 1000)


def counter(target: Target, key: Data, **read: Unpack[ReadOne]) -> Operation[int | None]:
    """Reads a counter. Returns `None` if the counter is absent."""
    found = yield from target.entry("counters/", key, parameters(read, ReadOne))
    return int(found.value) if found else None


def set_counter(target: Target, key: Data, number: int, *, ttl: float | None = None) -> Operation[None]:
    """Sets a counter to a number."""
    yield from target.write("PUT", "counters/", key, {"ttl": ttl_span(ttl)}, str(integer(number, "number")))


def add_member(target: Target, key: Data, member: Data, *, ttl: float | None = None) -> Operation[bool]:
    """Adds a member to a set, and returns whether it is new."""
    response = yield from target.write("POST", "sets/", key, {"member": to_bytes(member, "member"), "ttl": ttl_span(ttl)})
    return bool(response.json()["new"])


def remove_member(target: Target, key: Data, member: Data) -> Operation[bool]:
    """Removes a member, and returns whether the set had it."""
    response = yield from target.write("DELETE", "sets/", key, {"member": to_bytes(member, "member")})
    return bool(response.json()["removed"])


def has_member(target: Target, key: Data, member: Data, **read: Unpack[ReadOne]) -> Operation[bool]:
    """Returns whether a set has a member."""
    found = yield from target.entry("sets/", key, {"member": to_bytes(member, "member"), **parameters(read, ReadOne)})
    return found is not None


def count_members(target: Target, key: Data, **options: Unpack[ReadOne]) -> Operation[int]:
    """Returns the size of a set."""
    response = yield from target.read("sets/", {**parameters(options, ReadOne, key=to_key(key)), "size": True})
    return int(response.json()["size"])


def set_field(target: Target, key: Data, field: Data, value: Data, *, ttl: float | None = None) -> Operation[None]:
    """Sets a field of a map. The TTL applies to the whole map."""
    yield from target.write("PUT", "maps/", key, {"field": to_bytes(field, "field"), "ttl": ttl_span(ttl)}, value)


def field(target: Target, key: Data, field: Data, **read: Unpack[ReadOne]) -> Operation[Entry | None]:
    """Reads a field of a map. Returns `None` if the field is absent."""
    return target.entry("maps/", key, {"field": to_bytes(field, "field"), **parameters(read, ReadOne)})


def remove_field(target: Target, key: Data, field: Data) -> Operation[bool]:
    """Removes a field, and returns whether the map had it."""
    response = yield from target.write("DELETE", "maps/", key, {"field": to_bytes(field, "field")})
    return bool(response.json()["removed"])


def count_fields(target: Target, key: Data, **options: Unpack[ReadOne]) -> Operation[int]:
    """Returns the size of a map."""
    response = yield from target.read("maps/", {**parameters(options, ReadOne, key=to_key(key)), "size": True})
    return int(response.json()["size"])
