"""The operations of a client on the cluster."""

from collections.abc import Sequence
from typing import Any
from urllib.parse import quote

from ._exchange import Nodes, Operation, Query, Request
from ._values import Mode, NamespaceInfo, to_json


def path_of(namespace: str) -> str:
    if namespace in ("", ".", ".."):
        raise ValueError(f"a URL cannot name the namespace {namespace!r}")
    return f"/v1/ns/{quote(namespace, safe='')}"


def request(nodes: Nodes, method: str, path: str, body: object = None, query: Query | None = None) -> Operation[Any]:
    """Calls any route with JSON, such as those for rights and quotas."""
    if not path.startswith("/"):
        raise ValueError("a path begins with a slash, as in /v1/whoami")
    content = None if body is None else to_json(body)
    response = yield from nodes.send(Request(method, path, "always" if method == "GET" else "never", query or {}, body=content))
    return response.json() if response.content else None


def status(nodes: Nodes) -> Operation[dict[str, Any]]:
    """Tells whether the cluster is `healthy`, and lists its `problems` and `nodes`."""
    return request(nodes, "GET", "/v1/status")


def namespaces(nodes: Nodes) -> Operation[list[NamespaceInfo]]:
    return list((yield from request(nodes, "GET", "/v1/ns"))["namespaces"])


def create_namespace(
    nodes: Nodes, name: str, mode: Mode = "strong", *, replicas: int | None = None, members: Sequence[int] = (), copies: int = 1
) -> Operation[NamespaceInfo]:
    return request(nodes, "PUT", path_of(name), {"mode": mode, "replicas": replicas, "members": list(members), "copies": copies})


def delete_namespace(nodes: Nodes, name: str) -> Operation[None]:
    """Deletes a namespace with all its data."""
    return request(nodes, "DELETE", path_of(name), query={"confirm": name})


def set_deferred(nodes: Nodes, name: str, enabled: bool) -> Operation[None]:
    """Allows or forbids deferred writes in a strong namespace."""
    return request(nodes, "PUT", f"{path_of(name)}/deferring", {"enabled": enabled})


def plan_switch(nodes: Nodes, name: str, to: Mode, *, without: Sequence[int] = ()) -> Operation[dict[str, Any]]:
    """Predicts a switch, and changes nothing."""
    plan = Request("POST", f"{path_of(name)}/switch/plan", body=to_json({"to": to, "without": list(without)}))
    return dict((yield from nodes.send(plan)).json())


def switch(nodes: Nodes, name: str, to: Mode, *, without: Sequence[int] = (), wait: bool = True) -> Operation[NamespaceInfo]:
    """Switches the mode. With `wait`, it returns when the switch has ended or was aborted."""
    info: NamespaceInfo = yield from request(nodes, "POST", f"{path_of(name)}/switch", {"to": to, "without": list(without)})
    while wait and info["phase"] == "switching":
        yield 0.05
        info = yield from request(nodes, "GET", path_of(name))
    return info


def abort_switch(nodes: Nodes, name: str) -> Operation[NamespaceInfo]:
    return request(nodes, "DELETE", f"{path_of(name)}/switch")
