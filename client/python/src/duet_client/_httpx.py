"""Messages in the form of httpx, which serves proxies, hooks and the transports of users."""

import httpx

from ._messages import Message, Response, Unanswered

_UNSENT = (httpx.ConnectError, httpx.ConnectTimeout, httpx.PoolTimeout, httpx.ProxyError)
_BROKEN = (httpx.ReadError, httpx.RemoteProtocolError)


def request(message: Message) -> httpx.Request:
    extensions = {"timeout": httpx.Timeout(message.patience, read=message.silence).as_dict()}
    url = message.address.text + message.target
    return httpx.Request(message.method, url, headers=message.headers, content=message.body or None, extensions=extensions)


def response(message: Message, answer: httpx.Response, content: bytes) -> Response:
    return Response(answer.status_code, dict(answer.headers), content, answer.request.method != message.method)


def unanswered(error: httpx.RequestError) -> Unanswered:
    return Unanswered(error, is_unsent=isinstance(error, _UNSENT), is_broken=isinstance(error, _BROKEN))
