"""The operations on the writes that have lost a conflict."""

from collections import deque
from typing import Unpack

from ._arguments import Data, wrong_type
from ._effects import Operation, pause
from ._errors import DuetError
from ._exchange import Request, ignoring
from ._keys import condition
from ._lists import Pages
from ._options import Range, parameters
from ._target import Target
from ._values import Conflict, Conflicts, from_body, from_conflict

_POLL = 0.5
"""The time between two requests for new conflicts."""
_KNOWN = 2000
"""The ids that a follower remembers. Two replicas may have different lists of 1,000 for a moment."""


def conflicts(target: Target, *, key: Data | None = None, **keys: Unpack[Range]) -> Operation[Conflicts]:
    """Lists the writes that have lost a conflict, the oldest first."""
    found = (yield from target.send(Request("GET", "conflicts", parameters(keys, Range, key=key)))).json()
    listed = Conflicts(from_conflict(conflict) for conflict in found["conflicts"])
    listed.full = found.get("full", False)
    return listed


def follow_conflicts(target: Target, *, key: Data | None = None, **keys: Unpack[Range]) -> Pages[Conflict]:
    """Lists the conflicts, and then waits for new ones, also while the cluster cannot be reached."""
    query = parameters(keys, Range, key=key)
    known: deque[str] = deque(maxlen=_KNOWN)

    def page(tag: str | None) -> Operation[tuple[list[Conflict], str | None]]:
        if tag is not None:
            yield pause(_POLL)
        try:
            response = yield from target.call(Request("GET", "conflicts", query, {"if-none-match": tag} if tag else {})).run()
        except DuetError as error:
            if not error.is_passing:
                raise
            return [], tag or ""

        listed = response.json()["conflicts"] if response.is_success else []
        seen = set(known)
        new = [from_conflict(conflict) for conflict in listed if conflict["id"] not in seen]
        known.extend(conflict.id for conflict in new)
        return new, response.headers.get("etag", "")

    return page


def put_back(target: Target, conflict: Conflict, *, if_version: str | None = None, if_absent: bool = False) -> Operation[str]:
    """Writes the loser again. Returns its version. If the key lacks the winner or the given state, raises `CompareFailed`."""
    query = {"conflict": _id(conflict)}
    headers = condition(if_version, if_absent)
    response = yield from target.write("POST", "conflicts/", conflict.key, query, headers=headers, repeat="never")
    return from_body(conflict.key, response).version


def dismiss(target: Target, conflict: Conflict) -> Operation[None]:
    """Removes a conflict from the list."""
    request = Request("DELETE", "conflicts/", {"conflict": _id(conflict), "key": conflict.key})
    yield from ignoring("not_found", target.call(request).run())


def _id(conflict: Conflict) -> str:
    if not isinstance(conflict, Conflict):
        raise wrong_type("conflict", "a Conflict", conflict)
    return conflict.id
