"""The operations on the data of a namespace."""

from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any, Literal, TypedDict, Unpack

import httpx

from ._errors import DuetError
from ._exchange import Nodes, Operation, Query, Repeat, Request, T, ignoring
from ._leases import LeaseState
from ._session import Session
from ._tuning import Tuning
from ._values import (
    BatchResult,
    Conflict,
    Conflicts,
    Data,
    Entry,
    Holder,
    Window,
    from_batch,
    from_body,
    from_conflict,
    from_row,
    from_text,
    span,
    to_bytes,
    to_json,
)
from .step import Step
from .when import Condition

Pages = Callable[[str | None], Operation[tuple[list[T], str | None]]]
"""Takes a cursor, and returns a page with the next cursor."""
CONFLICT_POLL = 0.5
"""The time between two requests for new conflicts."""
KNOWN_CONFLICTS = 2000
"""The ids that a follower remembers. Two members may have different lists of 1,000 for a moment."""


class Read(TypedDict, total=False):
    revision: int
    local: bool


class ReadOne(Read, total=False):
    deferred: bool
    """Whether to read the copy of one node, together with the writes that wait there."""


class Range(TypedDict, total=False):
    prefix: Data
    start: Data
    end: Data


class Scan(Range, Read, total=False):
    keys_only: bool
    page: int


@dataclass(frozen=True)
class Target:
    """A namespace, and a session in it."""

    nodes: Nodes
    path: str
    session: Session
    tuning: Tuning

    def read(self, path: str, query: Query) -> Operation[httpx.Response]:
        query = {**self.tuning.query("GET", path), **query}
        return self.nodes.send(
            Request("GET", f"{self.path}/{path}", query=query, session=self.session, on_answer=self.tuning.note)
        )

    def write(
        self,
        method: str,
        path: str,
        query: Query,
        body: Data = b"",
        headers: dict[str, str] | None = None,
        repeat: Repeat = "numbered",
    ) -> Operation[httpx.Response]:
        query = {**self.tuning.query(method, path), **query}
        return self.nodes.send(
            Request(
                method,
                f"{self.path}/{path}",
                repeat,
                query,
                headers or {},
                to_bytes(body),
                self.session,
                on_answer=self.tuning.note,
            )
        )

    def entry(self, path: str, key: Data, query: Query) -> Operation[Entry | None]:
        response = yield from ignoring("not_found", self.read(path, {"key": key, **query}))
        return from_body(key, response) if response else None

    def pages(self, path: str, query: Query, convert: Callable[[Any], T]) -> Pages[T]:
        def page(cursor: str | None) -> Operation[tuple[list[T], str | None]]:
            found = (yield from self.read(path, {**parameters(query), "cursor": cursor})).json()
            return [convert(row) for row in found["entries"]], found["next"]

        return page


def parameters(options: Query) -> Query:
    """Gives options the names of the HTTP API."""
    return {{"start": "from", "end": "to", "page": "limit"}.get(name, name): value for name, value in options.items()}


def get(target: Target, key: Data, **read: Unpack[ReadOne]) -> Operation[Entry | None]:
    return target.entry("keys/", key, read)


def put(
    target: Target,
    key: Data,
    value: Data,
    *,
    ttl: float | Literal["keep"] | None = None,
    lease: LeaseState | None = None,
    if_version: str | None = None,
    if_absent: bool = False,
) -> Operation[str]:
    """Writes a value, and returns its version. If a condition fails, it raises `CompareFailed`."""
    if isinstance(lease, LeaseState):
        lease._check_owner()
    headers = _if_match(if_version, if_absent)
    query = {"key": key, "ttl": span(ttl), "lease": lease and lease.id}
    return from_body(key, (yield from target.write("PUT", "keys/", query, value, headers))).version


def delete(target: Target, key: Data, *, if_version: str | None = None) -> Operation[None]:
    """Deletes a key of any type."""
    yield from target.write("DELETE", "keys/", {"key": key}, headers=_if_match(if_version))


def expire(target: Target, key: Data, ttl: float | None) -> Operation[bool]:
    """Sets the lifetime of a key of any type, and returns whether the key exists. With `None`, the key stays."""
    written = target.write("PATCH", "keys/", {"key": key, "ttl": span(ttl) or "never"}, repeat="never")
    return (yield from ignoring("not_found", written)) is not None


def scan(target: Target, **options: Unpack[Scan]) -> Pages[Entry]:
    """Lists plain keys in order."""
    return target.pages("keys", options, from_row)


def elements(target: Target, *, key: Data | None = None, **options: Unpack[Scan]) -> Pages[Entry]:
    """Lists counters, members and fields in order."""
    return target.pages("elements", {"key": key, **options}, from_row)


def history(target: Target, key: Data) -> Pages[Entry]:
    """Lists the values of a key that the namespace has kept, the newest first."""
    return target.pages("history/", {"key": key}, from_row)


def revision(target: Target) -> Operation[int]:
    """Returns the present revision of a strong namespace."""
    return int((yield from target.read("revision", {})).json()["revision"])


def add(
    target: Target, key: Data, amount: int = 1, *, field: Data | None = None, ttl: float | None = None, id: Data | None = None
) -> Operation[int]:
    """Adds to a counter, or to a field of a map. Returns the sum. With an `id`, a retry within an hour is safe in both modes."""
    path, query = "counters/" if field is None else "maps/", {"key": key, "field": field, "ttl": span(ttl)}
    return int(
        (
            yield from target.write("POST", path, {**query, "id": id}, str(amount), repeat="idempotent" if id else "numbered")
        ).content
    )


def add_in_window(target: Target, key: Data, window: float, amount: int = 1) -> Operation[Window]:
    """Counts an event of a time window, as a rate limiter does. The first event begins the window."""
    response = yield from target.write("POST", "counters/", {"key": key, "window": span(window)}, str(amount))
    return Window(int(response.content), int(response.headers["duet-expires-ms"]) / 1000)


def counter(target: Target, key: Data, **read: Unpack[ReadOne]) -> Operation[int | None]:
    found = yield from target.entry("counters/", key, read)
    return int(found.value) if found else None


def set_counter(target: Target, key: Data, number: int, *, ttl: float | None = None) -> Operation[None]:
    yield from target.write("PUT", "counters/", {"key": key, "ttl": span(ttl)}, str(number))


def add_member(target: Target, key: Data, member: Data, *, ttl: float | None = None) -> Operation[bool]:
    """Adds a member to a set, and returns whether it is new."""
    return bool((yield from target.write("POST", "sets/", {"key": key, "member": member, "ttl": span(ttl)})).json()["new"])


def remove_member(target: Target, key: Data, member: Data) -> Operation[bool]:
    """Removes a member, and returns whether the set had it."""
    return bool((yield from target.write("DELETE", "sets/", {"key": key, "member": member})).json()["removed"])


def has_member(target: Target, key: Data, member: Data, **read: Unpack[ReadOne]) -> Operation[bool]:
    return (yield from target.entry("sets/", key, {"member": to_bytes(member), **read})) is not None


def members(target: Target, key: Data, **read: Unpack[Read]) -> Pages[bytes]:
    return target.pages("sets/", {"key": key, **read}, lambda row: from_text(row["member"]))


def count_members(target: Target, key: Data) -> Operation[int]:
    return int((yield from target.read("sets/", {"key": key, "size": True})).json()["size"])


def set_field(target: Target, key: Data, field: Data, value: Data, *, ttl: float | None = None) -> Operation[None]:
    yield from target.write("PUT", "maps/", {"key": key, "field": field, "ttl": span(ttl)}, value)


def field(target: Target, key: Data, field: Data, **read: Unpack[ReadOne]) -> Operation[Entry | None]:
    return target.entry("maps/", key, {"field": to_bytes(field), **read})


def remove_field(target: Target, key: Data, field: Data) -> Operation[bool]:
    """Removes a field, and returns whether the map had it."""
    return bool((yield from target.write("DELETE", "maps/", {"key": key, "field": field})).json()["removed"])


def fields(target: Target, key: Data, **read: Unpack[Read]) -> Pages[Entry]:
    return target.pages("maps/", {"key": key, **read}, from_row)


def count_fields(target: Target, key: Data) -> Operation[int]:
    return int((yield from target.read("maps/", {"key": key, "size": True})).json()["size"])


def batch(target: Target, steps: Iterable[Step]) -> Operation[BatchResult]:
    """Runs steps in one request. In a strong namespace, they are atomic."""
    return transaction(target, (), steps)


def transaction(
    target: Target, conditions: Iterable[Condition], then: Iterable[Step], otherwise: Iterable[Step] = ()
) -> Operation[BatchResult]:
    """Runs one of two lists of steps, atomically. It needs a strong namespace."""
    body = to_json({"if": list(conditions), "then": list(then), "else": list(otherwise)})
    return from_batch((yield from target.write("POST", "batch", {}, body)).json())


def conflicts(target: Target, *, key: Data | None = None, **keys: Unpack[Range]) -> Operation[Conflicts]:
    """Lists the writes that have lost a conflict, the oldest first."""
    found = (yield from target.read("conflicts", {"key": key, **parameters(keys)})).json()
    listed = Conflicts(from_conflict(conflict) for conflict in found["conflicts"])
    listed.full = found.get("full", False)
    return listed


def follow_conflicts(target: Target, *, key: Data | None = None, **keys: Unpack[Range]) -> Pages[Conflict]:
    """Lists the conflicts, and then waits for new ones, also while the cluster cannot be reached."""
    query = {"key": key, **parameters(keys)}
    known: deque[str] = deque(maxlen=KNOWN_CONFLICTS)

    def page(tag: str | None) -> Operation[tuple[list[Conflict], str | None]]:
        if tag is not None:
            yield CONFLICT_POLL
        request = Request("GET", f"{target.path}/conflicts", query=query, headers={"if-none-match": tag} if tag else {})
        try:
            response = yield from target.nodes.send(request)
        except DuetError as error:
            if not error.is_passing:
                raise
            return [], tag or ""
        listed, seen = response.json()["conflicts"] if response.is_success else [], set(known)
        new = [from_conflict(conflict) for conflict in listed if conflict["id"] not in seen]
        known.extend(conflict.id for conflict in new)
        return new, response.headers.get("etag", "")

    return page


def put_back(target: Target, conflict: Conflict, *, if_version: str | None = None, if_absent: bool = False) -> Operation[str]:
    """Writes the loser again. Returns its version. If the key lacks the winner or the given state, raises `CompareFailed`."""
    query, headers = {"key": conflict.key, "conflict": conflict.id}, _if_match(if_version, if_absent)
    return from_body(
        conflict.key, (yield from target.write("POST", "conflicts/", query, headers=headers, repeat="never"))
    ).version


def dismiss(target: Target, conflict: Conflict) -> Operation[None]:
    """Removes a conflict from the list."""
    request = Request("DELETE", f"{target.path}/conflicts/", query={"key": conflict.key, "conflict": conflict.id})
    yield from ignoring("not_found", target.nodes.send(request))


def lock_holder(target: Target, name: Data) -> Operation[Holder | None]:
    found = yield from ignoring("not_found", target.read("locks/", {"key": name}))
    return Holder(int(found.json()["token"]), from_text(found.json()["value"])) if found else None


def _if_match(version: str | None, absent: bool = False) -> dict[str, str]:
    return ({} if version is None else {"if-match": f'"{version}"'}) | ({"if-none-match": "*"} if absent else {})
