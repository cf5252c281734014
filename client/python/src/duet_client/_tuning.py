"""The guarantees that a handle has chosen for its requests, and the age of its answers."""

import math
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Literal

from ._arguments import exclusive, integer, positive_seconds, span
from ._messages import Response

Freshness = float | Literal["default", "quorum", "if-possible"]
"""A number is the greatest age of an answer."""


@dataclass
class Tuning:
    timeout: float
    freshness: str | None = None
    copies: int | None = None
    age: float = 0

    def changed(self, freshness: Freshness | None = None, copies: int | None = None, timeout: float | None = None) -> Tuning:
        """Returns a copy with these choices, and with an age of its own."""
        tuning = replace(self, age=0)
        if freshness == "default":
            tuning.freshness = None
        elif freshness == 0 and freshness is not False:
            tuning.freshness = "0ms"
        elif freshness is not None:
            tuning.freshness = span(freshness, "freshness", "default", "quorum", "if-possible")
        if copies is not None:
            tuning.copies = integer(copies, "copies", 0, 255)
        if timeout is not None:
            tuning.timeout = positive_seconds(timeout, "timeout")
        return tuning

    def for_read(self, query: Mapping[str, object]) -> dict[str, object]:
        """Adds the freshness to the parameters of a read."""
        if self.freshness is None:
            return dict(query)

        exclusive(freshness=self.freshness, local=query.get("local"))
        exclusive(freshness=self.freshness, deferred=query.get("deferred"))
        return {**query, "freshness": self.freshness}

    def note(self, response: Response) -> None:
        text = response.headers.get("duet-age-ms", "0")
        self.age = max(self.age, int(text) / 1000 if text.isdigit() else math.inf)
