"""A session: the writes that one user has made or seen in a namespace. Threads can share it."""

import re
import threading

from ._errors import invalid
from ._forks import PerProcess
from ._unsettled import Clock, Footprint, Unsettled

Tokens = frozenset[str]

_TOKEN = re.compile(r"[A-Za-z0-9_-]+|(put|add)\.[A-Za-z0-9_.-]+")
_AFTER = re.compile(r"after\.([0-9]{1,19})")
_ALL_KEYS = Footprint(prefixes=(b"",))


class Session:
    def __init__(self, clock: Clock, text: str = "") -> None:
        self.unsettled = Unsettled(clock)
        # Requests that run side by side each bring a token. The next answer joins them.
        self._answers = Tokens()
        # The last token of each watch.
        self._watches: dict[object, str] = {}
        # A child continues with the tokens, so they must be complete after each statement that changes them.
        self._lock = PerProcess(threading.Lock)

        for token in _split(text):
            if after := _AFTER.fullmatch(token):
                self.unsettled.remember(_ALL_KEYS, int(after[1]))
            elif _TOKEN.fullmatch(token):
                self._answers |= {token}
            else:
                raise invalid("this is not the text of a session; pass the unchanged value of `namespace.session`")

    def text(self) -> str:
        tokens = sorted(self.tokens())
        if limit := self.unsettled.limit(_ALL_KEYS):
            tokens.append(f"after.{limit}")
        return ",".join(tokens)

    def tokens(self) -> Tokens:
        """Returns the tokens for the next request."""
        # A token leaves the watches only after the answers cover it, so these two reads need no mutex.
        if not self._watches:
            return self._answers
        with self._lock.get():
            return self._answers.union(self._watches.values())

    def answered(self, covered: Tokens, header: str) -> None:
        """Replaces tokens by the `Duet-Session` of an answer that covers them."""
        # Most answers bring nothing new: all of a strong namespace, and those of repeated reads.
        if len(covered) == 1 and header in covered and header in self._answers:
            return
        if tokens := tokens_in(header):
            with self._lock.get():
                self._answers = self._answers - covered | tokens
                self._watches = {watch: token for watch, token in self._watches.items() if token not in covered}

    def unanswered(self, footprint: Footprint, limit: int, namespace: str) -> None:
        """Remembers a write that is stamped before a limit, or never."""
        if not footprint.commutes:
            self.unsettled.remember(footprint, limit)
        with self._lock.get():
            self._answers = self._answers | footprint.tokens(limit, namespace)

    def watched(self, watch: object, token: str) -> None:
        with self._lock.get():
            self._watches[watch] = token


def tokens_in(header: str) -> set[str]:
    """Returns the tokens of an answer. It omits limits, because the session knows to which keys they apply."""
    return {token for token in _split(header) if not _AFTER.fullmatch(token)}


def _split(text: str) -> set[str]:
    return {token.strip() for token in text.split(",")} - {""}
