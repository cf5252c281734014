"""The results of requests, and the forms that keys and values have in JSON."""

import base64
import json
from dataclasses import dataclass
from typing import Any, Literal, TypedDict

from ._arguments import Data, Text, to_bytes, to_text
from ._messages import Response

Mode = Literal["strong", "eventual"]


@dataclass(frozen=True)
class Entry:
    """A plain key, a counter, a member of a set, a field of a map, or a folder in a list."""

    key: bytes
    value: bytes
    version: str
    """The text for `if_version`."""
    type: Literal["counter", "set", "map", "folder"] | None = None
    name: bytes = b""
    """The member, or the name of the field."""
    previous: bytes | None = None
    """In a watch with `previous`, the value before the change."""
    revision: int | None = None
    expires: float | None = None
    """The end of the value, in seconds since 1970."""
    expired: bool = False
    """In a watch, whether a plain key was deleted because its TTL or its lease has ended."""

    @property
    def text(self) -> str:
        return self.value.decode()

    def json(self) -> Any:
        """Decodes the value as JSON."""
        try:
            return json.loads(self.value)
        except ValueError as error:
            error.add_note(f"in the value of the key {self.key!r}")
            raise


@dataclass(frozen=True)
class Event:
    """An event of a watch. `complete` and `restarted` have no entry."""

    kind: Literal["put", "delete", "present", "cleared", "complete", "restarted"]
    entry: Entry | None


@dataclass(frozen=True)
class Window:
    """The sum of the additions in a time window, and its end in seconds since 1970."""

    count: int
    ends: float


@dataclass(frozen=True)
class Holder:
    """The holder of a lock."""

    token: int
    value: bytes


@dataclass(frozen=True)
class StepResult:
    """The value that a step has read or summed up, or the number of keys that it has deleted."""

    entry: Entry | None
    deleted: int
    more: bool
    """Whether the delete must be repeated, because the range is large."""


@dataclass(frozen=True)
class BatchResult:
    held: bool
    """Whether all conditions held."""
    version: str
    results: list[StepResult]


@dataclass(frozen=True)
class ConflictWrite:
    """One side of a conflict."""

    entry: Entry
    deleted: bool
    truncated: bool
    """Whether only the beginning of the value was kept."""
    node: int
    written: float
    """The time of the write, in seconds since 1970."""


@dataclass(frozen=True)
class Conflict:
    """Two writes of one key, of which neither had seen the other."""

    id: str
    key: bytes
    cause: Literal["concurrent", "late", "two_types", "restore"]
    loser: ConflictWrite
    winner: ConflictWrite


class Conflicts(list[Conflict]):
    """The conflicts of a namespace, the oldest first."""

    full: bool = False
    """Whether the namespace's list is full, so that older conflicts may have been dropped."""


class NamespaceInfo(TypedDict):
    name: str
    mode: Mode
    epoch: int
    phase: str
    members: list[int]
    copies: int
    leader: int | None


def from_text(text: Text | Data) -> bytes:
    if type(text) is str:
        return text.encode()
    return base64.b64decode(text["base64"]) if isinstance(text, dict) else to_bytes(text)


def to_json(document: object) -> bytes:
    return json.dumps(document, ensure_ascii=False, allow_nan=False, default=to_text).encode()


def from_row(row: dict[str, Any], key: bytes = b"") -> Entry:
    key = from_text(row["key"]) if "key" in row else key
    value = from_text(row.get("value", ""))
    name = from_text(row.get("member", row.get("field", ""))) if "member" in row or "field" in row else b""
    previous = from_text(row["previous"]) if "previous" in row else None
    revision = int(row["revision"]) if "revision" in row else None
    expires = row["expires_ms"] / 1000 if "expires_ms" in row else None
    # Keyword arguments would slow down each row of a list.
    return Entry(
        key, value, row.get("version", ""), row.get("type"), name, previous, revision, expires, row.get("expired", False)
    )


def version_of(response: Response) -> str:
    return response.headers["etag"].split('"')[1]


def from_body(key: Data, response: Response) -> Entry:
    headers = response.headers
    return Entry(
        key=to_bytes(key),
        value=response.content,
        version=version_of(response),
        revision=int(headers.get("duet-revision", 0)) or None,
        expires=int(headers.get("duet-expires-ms", 0)) / 1000 or None,
    )


def from_batch(done: dict[str, Any]) -> BatchResult:
    results = [
        StepResult(from_row(row) if "value" in row else None, row.get("deleted", 0), row.get("more", False))
        for row in done["results"]
    ]
    return BatchResult(done["held"], done["version"], results)


def from_conflict(found: dict[str, Any]) -> Conflict:
    loser, winner = (
        ConflictWrite(
            from_row(row), "value" not in row and "type" not in row, row["truncated"], row["node"], row["written_ms"] / 1000
        )
        for row in (found["loser"], found["winner"])
    )
    return Conflict(found["id"], from_text(found["key"]), found["cause"], loser, winner)
