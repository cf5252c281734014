"""A call that must reach one certain node: a write that may be deferred, or a read of the writes that wait.

Deferred writes keep their order only within one node's outbox, and only that node recognizes a second copy.
Behind a load balancer, an address does not determine the node. So the request names the node's id, and other nodes refuse it.
"""

from dataclasses import replace
from http import HTTPStatus

from ._errors import DuetError
from ._exchange import Attempt, Request
from ._messages import Response
from ._nodes import Queue
from ._session import Tokens
from ._session_call import SessionCall
from ._writes import Outbox

_NO_ID = "0"
"""Every node refuses this id, and tells its own."""
_MISSES = 8
"""The answers of other nodes after which a node seems to be away."""


class OutboxCall(SessionCall):
    _outbox: Outbox | None = None
    _node_id = _NO_ID
    _misses = 0
    _has_reached_node = False

    @property
    def _may_defer(self) -> bool:
        return bool(self._request.query.get("defer"))

    @property
    def _names_node(self) -> bool:
        return self._may_defer or self._outbox is not None

    def _queue(self) -> Queue:
        return "local"

    def _choose_node(self) -> None:
        super()._choose_node()
        self._outbox = self._writes.outbox
        if self._may_have_run:
            return

        if self._outbox:
            self._node = self._outbox.node
            self._node_id = self._outbox.node_id
        elif self._node_id == _NO_ID or self._misses % _MISSES == 0:
            self._node_id = self._nodes.ids.get(self._node, _NO_ID)

    def _change_node(self) -> None:
        if not self._may_have_run:
            super()._change_node()
            self._node_id = _NO_ID

    def _complete(self, tokens: Tokens) -> tuple[Request, int | None]:
        request, limit = super()._complete(tokens)
        if self._names_node:
            request = replace(request, headers={**request.headers, "duet-node": self._node_id})
        if self._may_have_run:
            request = replace(request, query={**request.query, "defer": "repeated"})
        return request, limit

    def _learn(self, attempt: Attempt, covered: Tokens) -> None:
        super()._learn(attempt, covered)
        if self._is_miss(attempt.response) and attempt.error and attempt.error.code == "not_here":
            self._misses += 1
            self._may_have_run &= self._node_id != _NO_ID
            attempt.error = DuetError("unreachable", "retry", f"the address does not lead to node {self._node_id}")
            attempt.is_corrected = True
            return

        self._has_reached_node = attempt.error is None or attempt.error.code not in ("unreachable", "http_error")
        if attempt.error is None and self._may_defer:
            answering = Outbox(self._node, attempt.response.headers.get("duet-node", self._node_id))
            self._writes.submitted(answering, attempt.response.status == HTTPStatus.ACCEPTED, self._outbox)

    def _is_miss(self, response: Response) -> bool:
        return self._names_node and response.headers.get("duet-node", self._node_id) != self._node_id

    def _delay(self, response: Response, rounds: int) -> float:
        return 0 if self._is_miss(response) and self._misses % _MISSES else super()._delay(response, rounds)

    def _give_up(self, error: DuetError) -> None:
        super()._give_up(error)
        # A node that is down must not hold the client while the others have a quorum.
        if self._may_defer and error.is_passing and not self._has_reached_node and self._writes.outbox is self._outbox:
            self._writes.outbox = None
