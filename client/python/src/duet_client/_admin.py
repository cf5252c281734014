"""The operations of a client on the cluster."""

from collections.abc import Sequence
from typing import Any
from urllib.parse import quote

from ._arguments import flag, integer, string, wrong_type
from ._effects import Operation, pause
from ._errors import invalid
from ._exchange import Call, Query, Request
from ._nodes import Nodes, path_of
from ._values import Mode, NamespaceInfo, to_json


def request(nodes: Nodes, method: str, path: str, body: object = None, query: Query | None = None) -> Operation[Any]:
    """Calls any route with JSON, such as those for permissions and quotas."""
    method = string(method, "method").upper()
    path = string(path, "path")
    if not (method.isascii() and method.isalpha()):
        raise invalid(f"`method` must be a word such as GET, not {method!r}")
    if not path.startswith("/") or "?" in path or "#" in path:
        raise invalid("a path begins with a slash, as in /v1/whoami, and its parameters belong in `query`")

    content = None if body is None else to_json(body)
    path = quote(path, safe="/%!$&'()*+,:;=@")
    query = {quote(string(name, "query"), safe=""): value for name, value in (query or {}).items()}
    call = Call(nodes, Request(method, path, query, body=content, repeat="always" if method == "GET" else "never"))
    response = yield from call.run()
    return response.json() if response.content else None


def status(nodes: Nodes) -> Operation[dict[str, Any]]:
    """Tells whether the cluster is `healthy`, and lists its `problems` and `nodes`."""
    return request(nodes, "GET", "/v1/status")


def namespaces(nodes: Nodes) -> Operation[list[NamespaceInfo]]:
    return list((yield from request(nodes, "GET", "/v1/ns"))["namespaces"])


def create_namespace(
    nodes: Nodes,
    name: str,
    mode: Mode = "strong",
    *,
    replicas: int | None = None,
    members: Sequence[int] = (),
    copies: int | None = None,
) -> Operation[NamespaceInfo]:
    """Creates a namespace, either with a number of `replicas` or on the nodes in `members`.

    Without `copies`, an eventual write waits for a second replica as long as one answers.
    """
    ids = _node_ids(members, "members")
    if ids and replicas not in (None, len(ids)):
        raise invalid(f"`replicas` is {replicas}, but `members` names {len(ids)} nodes; give only one of them")

    creation = {
        "mode": _mode(mode, "mode"),
        "replicas": None if replicas is None else integer(replicas, "replicas", 1),
        "members": ids,
        "copies": None if copies is None else integer(copies, "copies", 0),
    }
    return request(nodes, "PUT", path_of(name), creation)


def delete_namespace(nodes: Nodes, name: str) -> Operation[None]:
    """Deletes a namespace with all its data."""
    return request(nodes, "DELETE", path_of(name), query={"confirm": name})


def set_deferred(nodes: Nodes, name: str, enabled: bool) -> Operation[None]:
    """Allows or forbids deferred writes in a strong namespace."""
    return request(nodes, "PUT", f"{path_of(name)}/deferring", {"enabled": flag(enabled, "enabled")})


def plan_switch(nodes: Nodes, name: str, to: Mode, *, without: Sequence[int] = ()) -> Operation[dict[str, Any]]:
    """Predicts a switch, and changes nothing."""
    plan = Request("POST", f"{path_of(name)}/switch/plan", body=to_json(_switch(to, without)))
    return dict((yield from Call(nodes, plan).run()).json())


def switch(nodes: Nodes, name: str, to: Mode, *, without: Sequence[int] = (), wait: bool = True) -> Operation[NamespaceInfo]:
    """Switches the mode. With `wait`, it returns when the switch has ended or was aborted."""
    wait = flag(wait, "wait")
    info: NamespaceInfo = yield from request(nodes, "POST", f"{path_of(name)}/switch", _switch(to, without))
    while wait and info["phase"] == "switching":
        yield pause(0.05)
        info = yield from request(nodes, "GET", path_of(name))
    return info


def abort_switch(nodes: Nodes, name: str) -> Operation[NamespaceInfo]:
    return request(nodes, "DELETE", f"{path_of(name)}/switch")


def _switch(to: Mode, without: Sequence[int]) -> dict[str, object]:
    return {"to": _mode(to, "to"), "without": _node_ids(without, "without")}


def _mode(mode: Mode, name: str) -> Mode:
    if mode not in ("strong", "eventual"):
        raise invalid(f"`{name}` must be 'strong' or 'eventual', not {mode!r}")
    return mode


def _node_ids(ids: Sequence[int], name: str) -> list[int]:
    if isinstance(ids, str | bytes):
        raise wrong_type(name, "a list of node ids", ids)
    return [integer(node, name, 0) for node in ids]
