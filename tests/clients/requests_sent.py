"""Checks what the Python package sends, and how it treats slow and broken answers. It needs no cluster."""

import asyncio
import contextlib
import enum
import faulthandler
import itertools
import json
import math
import os
import socket
import ssl
import threading
import time
import unittest
from unittest import mock

import httpx
from duet_client import DuetError, InvalidArgument, step, when
from mock_node import PATIENCE, Awaited, ClientTest, Exchange, MockNode, also_with_asyncio, until

SHORT = 0.3
"""A timeout that a test waits for."""
QUORUM_PATIENCE = 1.5
"""The time in which a call looks for a node with a quorum."""
TRUST = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
"""A context without authorities, because loading them is slow."""


class MockTest(ClientTest):
    def setUp(self):
        self.node = self.enterContext(MockNode())
        self.client = self.connect()
        self.data = self.client.namespace("data")

    def connect(self, addresses=None, **options):
        return super().connect(addresses or self.node.url, verify=TRUST, **options)

    @property
    def last(self):
        return self.node.requests[-1]

    def times_out(self, function, *arguments):
        error = self.in_thread(function, *arguments).exception(PATIENCE)
        self.assertIn(getattr(error, "code", error), ["unreachable", "timed_out"])


def quiet_watch(exchange):
    exchange.stream()
    exchange.event("progress", "start")
    exchange.hang()


@also_with_asyncio
class Arguments(MockTest):
    def test_subclasses_and_buffers_keep_their_meaning(self):
        name = enum.Enum("Name", {"DARK": "dark"}, type=str).DARK
        for data in (name, bytearray(b"dark"), memoryview(b"dark")):
            self.data.set_field(data, data, data)
            self.assertEqual([self.last.query["key"], self.last.query["field"], self.last.body], ["dark", "dark", b"dark"])

        self.client.namespace(name).add("sum", enum.Enum("Amount", {"TWO": 2}, type=int).TWO)
        self.assertEqual([self.last.route, self.last.body], ["/v1/ns/dark/counters/", b"2"])

    def test_wrong_types_are_refused_before_sending(self):
        data = self.data
        calls = [
            lambda: data.put(42, "v"),
            lambda: data.put("k", None),
            lambda: data.put("k", "v", ttl=True),
            lambda: data.put("k", "v", lease=0),
            lambda: data.put("k", "v", if_absent="no"),
            lambda: data.put_json("k", b"bytes"),
            lambda: data.put_json("k", 1, tll=5),
            lambda: data.get("k", timeout=1),
            lambda: data.add("k", 1.5),
            lambda: data.add("k", field=False),
            lambda: data.add_in_window("k", None),
            lambda: data.add_member("k", 7),
            lambda: data.scan(prefix=False),
            lambda: data.elements(reverse=True),
            lambda: data.members(None),
            lambda: data.count(limit=1),
            lambda: data.watch(revision=1),
            lambda: data.mirror(None),
            lambda: data.lock(7),
            lambda: data.lock("k", value=7),
            lambda: data.update("k", "v"),
            lambda: data.batch(step.delete("k")),
            lambda: data.transaction([step.delete("k")], [when.exists("k")]),
            lambda: step.delete_prefix(None),
            lambda: when.holds("oven"),
            lambda: self.client.switch("data", "strong", without="12"),
            lambda: self.client.request("GET", "/v1/rights", query={"in": ["a"]}),
            lambda: self.connect(params={"a": "b"}),
            lambda: self.connect(cookies={"a": "b"}),
            lambda: self.connect(event_hooks={"respons": []}),
        ]
        self.refuses(TypeError, calls)

    def test_wrong_values_and_contradictions_are_refused_before_sending(self):
        data = self.data
        calls = [
            lambda: data.put("", "v"),
            *(lambda ttl=ttl: data.put("k", "v", ttl=ttl) for ttl in (0, -1, math.nan, math.inf, "soon")),
            lambda: data.put("k", "v", ttl=1, lease="1"),
            lambda: data.put("k", "v", if_version="1", if_absent=True),
            lambda: data.delete("k", if_version=""),
            lambda: data.expire("k", ""),
            lambda: data.add("k", 2**63),
            lambda: data.add("k", id=""),
            lambda: data.scan(prefix="", start="a"),
            lambda: data.scan(folders=True, end="a"),
            lambda: data.scan(limit=-1),
            lambda: data.scan(page=1, page_size=2),
            lambda: data.watch(key="k", prefix="k"),
            lambda: data.lock("k", wait=math.nan),
            lambda: data.tuned(freshness="quorum").get("k", local=True),
            lambda: data.new_session("two\nlines"),
            lambda: self.client.create_namespace("n", replicas=3, members=[1]),
            lambda: self.client.request("GET", "/v1/rights?in=a"),
            lambda: self.connect(timeout=0),
            lambda: self.connect(token="t", auth=("a", "b")),
            lambda: self.connect(token="t", headers={"Authorization": "Basic x"}),
            lambda: self.connect(headers={"Duet-Session": "x"}),
            # httpx would ignore `verify` here.
            lambda: self.connect(transport=httpx.MockTransport(print)),
        ]
        self.refuses(InvalidArgument, calls)

    def refuses(self, error, calls):
        for call in calls:
            with self.subTest(line=call.__code__.co_firstlineno):
                self.assertRaises(error, call)
        self.assertEqual(self.node.requests, [])

    def test_choices_add_up(self):
        self.data.tuned(freshness="quorum").tuned(copies=2).new_session().batch([step.get("k"), step.delete("k")])
        self.assertEqual([self.last.query["freshness"], self.last.query["copies"]], ["quorum", "2"])

    def test_a_limit_counts_across_pages(self):
        self.node.usual = lambda it: it.answer({"entries": [{"key": "k"}] * int(it.query["limit"]), "next": "more"})
        self.assertEqual(len(list(self.data.scan(limit=5, page_size=2))), 5)
        self.assertEqual([request.query["limit"] for request in self.node.requests], ["2", "2", "1"])

    def test_headers_go_with_every_request(self):
        self.connect(user="ada", password="secret", headers={"x-team": "a"}).namespace("data").get("k")
        self.assertEqual([request.headers["x-team"] for request in self.node.requests], ["a", "a"])

    def test_loopback_uses_a_proxy_only_on_request(self):
        proxy = self.enterContext(MockNode())
        with mock.patch.dict(os.environ, {"HTTP_PROXY": proxy.url}, clear=True):
            self.connect().status()
            self.assertEqual(proxy.requests, [])
            self.connect(proxy=proxy.url).status()
            self.assertEqual(len(proxy.requests), 1)

    def test_a_redirect_cannot_turn_a_write_into_a_read(self):
        self.node.script = [lambda it: it.answer(status=301, location=it.path)]
        self.fails("http_error", self.connect(follow_redirects=True).namespace("data").add, "k")


@also_with_asyncio
class Timeouts(MockTest):
    def test_an_answer_trickles(self):
        for beginning in (b"HTTP/1.1 200 OK\r\nx-slow: ", b"HTTP/1.1 200 OK\r\n\r\n"):

            def trickle(exchange, beginning=beginning):
                exchange.wfile.write(beginning)
                exchange.trickle()

            self.node.usual = trickle
            self.times_out(self.data.tuned(timeout=SHORT).get, "k")

    def test_a_login_hangs(self):
        self.node.usual = Exchange.hang
        data = self.connect(user="ada", password="secret", timeout=10 * PATIENCE).namespace("data")
        self.times_out(data.tuned(timeout=SHORT).put, "k", "v")

    def test_a_slow_login_is_not_repeated_by_every_call(self):
        def check_slowly(exchange):
            if exchange.route == "/v1/login":
                time.sleep(1.5)
            exchange.succeed()

        self.node.usual = check_slowly
        data = self.connect(user="ada", password="secret").namespace("data")
        for call in [self.in_thread(data.get, "k") for _ in range(30)]:
            call.result(PATIENCE)
        self.assertLess(sum(request.route == "/v1/login" for request in self.node.requests), 15)

    def test_the_resolution_of_a_name_hangs(self):
        def resolve(*arguments, **options):
            self.node.ended.wait()
            raise socket.gaierror

        self.enterContext(mock.patch("socket.getaddrinfo", resolve))
        self.times_out(self.connect(f"http://localhost:{self.node.server_port}", timeout=SHORT).status)

    def test_a_watch_delivers_nothing(self):
        def buffer(exchange):
            exchange.stream()
            exchange.hang()

        self.node.usual = buffer
        self.times_out(self.data.tuned(timeout=SHORT).watch)
        self.times_out(self.data.tuned(timeout=SHORT).mirror, "")

    def test_a_count_never_ends(self):
        self.node.usual = lambda it: it.answer({"count": 1, "next": "more"})
        self.times_out(self.data.tuned(timeout=SHORT).count)

    def test_a_stuck_namespace_delays_only_its_own_calls(self):
        for slots, options in [(64, {}), (2, {"limits": httpx.Limits(max_connections=2)})]:
            client = self.connect(timeout=10 * PATIENCE, **options)
            stuck = client.namespace("stuck")
            self.node.script = [Exchange.hang] * slots
            for _ in range(slots):
                # Gets without options would share a request.
                self.in_thread(stuck.counter, "k")
            until(lambda: not self.node.script)

            self.in_thread(client.namespace("other").get, "k").result(PATIENCE / 2)
            self.fails("timed_out", stuck.tuned(timeout=SHORT).put, "k", "v")
            self.assertIn("/other/", self.last.route)

    def test_a_call_without_a_quorum_leaves_the_queue(self):
        self.node.usual = lambda it: it.hang() if it.query["key"] == "held" else it.refuse("no_quorum")
        data = self.connect(timeout=10 * PATIENCE, limits=httpx.Limits(max_connections=1)).namespace("data")
        refused = self.in_thread(data.put, "k", "v")
        until(lambda: self.node.requests)

        # This call takes the only slot between two attempts of the put.
        self.in_thread(data.get, "held")
        self.assertEqual(refused.exception(PATIENCE).code, "no_quorum")

    def test_a_first_write_asks_each_address_for_a_quorum(self):
        def refuse_slowly(exchange):
            time.sleep(QUORUM_PATIENCE)
            exchange.refuse("no_quorum")

        # The first node answers twice, because it refuses the position of a new client.
        self.node.usual = refuse_slowly
        self.connect([self.node.url, self.enterContext(MockNode()).url]).namespace("data").put("k", "v")

    def test_a_namespace_changes_the_node_only_for_itself(self):
        second = self.enterContext(MockNode())
        client = self.connect([self.node.url, second.url])
        self.node.script = [lambda it: it.refuse("no_quorum")]
        for name in ("stock", "carts", "stock"):
            client.namespace(name).get("k")
        self.assertEqual([request.route for request in second.requests], ["/v1/ns/stock/keys/"] * 2)

    def test_all_namespaces_avoid_a_dead_node(self):
        client = self.connect([self.node.url, self.enterContext(MockNode()).url])
        self.node.usual = Exchange.drop
        client.namespace("stock").get("k")
        client.namespace("carts").get("k")
        self.assertEqual(len(self.node.requests), 1)


@also_with_asyncio
class Sessions(MockTest):
    def abandon(self, write, *arguments):
        """Lets a write end without an answer. Returns the token that a later write needs."""
        self.node.script = [Exchange.drop]
        self.fails("outcome_unknown", write, *arguments)
        return f"after.{self.last.headers['duet-before-ms']}"

    def test_later_writes_follow_abandoned_ones(self):
        key = self.abandon(self.data.delete, "cart/1")
        self.assertEqual([self.last.command, self.last.query["_method"]], ["POST", "DELETE"])
        prefix = self.abandon(self.data.batch, [step.delete_prefix("old/")])

        self.data.put("cart/2", "unrelated")
        self.assertEqual(self.last.tokens, set())
        self.data.new_session().put("cart/1", "of another visitor")
        self.assertEqual(self.last.tokens, set())

        self.data.put("cart/1", "paid")
        self.assertEqual(self.last.tokens, {key})
        self.assertGreaterEqual(int(self.last.headers["duet-before-ms"]), int(key.removeprefix("after.")) + 1000)
        self.data.add("old/sum")
        self.assertEqual(self.last.tokens, {prefix})

        # In another process, the highest limit applies to all keys.
        self.connect().namespace("data").new_session(self.data.session).expire("any", 1)
        self.assertEqual(self.last.tokens, {max(key, prefix)})

    def test_the_text_names_the_keys_of_abandoned_writes(self):
        put = self.abandon(self.data.put, "cart/1", "open").replace("after", "put")
        addition = self.abandon(self.data.add, "sum").replace("after", "add")

        self.data.new_session(self.data.session).get("k")
        self.assertEqual(self.last.tokens, {f"{put}.Y2FydC8x.data", f"{addition}.c3Vt.data"})

    def test_a_late_write_gets_more_time(self):
        self.node.script = [lambda it: it.refuse("late")] * 4
        self.data.put("k", "v")
        limits = [int(request.headers["duet-before-ms"]) for request in self.node.requests]
        self.assertGreater(limits[-1] - limits[0], 8000)
        self.assertEqual(self.data.session, "")

    def test_a_server_that_tells_no_time_gets_no_limit(self):
        self.node.tells_time = False
        self.data.new_session("after.5").put("k", "v")
        self.assertEqual([self.last.command, self.last.headers["duet-before-ms"], self.last.tokens], ["PUT", None, set()])

    def test_a_first_write_survives_a_lost_refusal(self):
        self.node.is_eventual = False
        self.node.script = [Exchange.drop, lambda it: it.refuse("session_expired")]
        self.data.put("k", "v")

    def test_a_verdict_covers_the_lost_copy_of_a_numbered_write(self):
        self.node.is_eventual = False
        for code, expected in [("wrong_type", "wrong_type"), ("permission_denied", "outcome_unknown")]:
            self.node.script = [Exchange.drop, lambda it, code=code: it.refuse(code, "caller")]
            with self.assertRaises(DuetError) as raised:
                self.connect().namespace("data").put("k", "v")
            self.assertEqual(raised.exception.code, expected)

    def test_a_long_session_fits_through_a_proxy(self):
        tokens = {f"{number:0100}" for number in range(200)}
        self.node.usual = lambda it: it.answer(duet_session=f"joined-{len(self.node.requests)}")
        visitor = self.data.new_session(",".join(tokens))
        visitor.get("k")

        self.assertLess(max(len(request.headers["duet-session"]) for request in self.node.requests), 8000)
        self.assertLessEqual(tokens, set().union(*(request.tokens for request in self.node.requests)))
        self.assertNotIn(",", visitor.session)


@also_with_asyncio
class DeferredWrites(MockTest):
    def test_they_stay_with_one_node_behind_a_balancer(self):
        def balance(exchange):
            node = next(nodes)
            if exchange.headers.get("duet-node", node) != node:
                return exchange.answer({"code": "not_here", "class": "retry", "detail": ""}, 503, duet_node=node)
            arrived.append((node, exchange.query.get("defer")))
            # The first answer is lost.
            if len(arrived) > 1:
                exchange.answer({"deferred": f"{node}-1"}, 202, duet_node=node, duet_position="1.1.1")

        nodes = itertools.cycle("123")
        arrived = []
        self.node.is_eventual = False
        self.node.usual = balance
        sale = [step.add("tea", -1)]

        self.data.run_or_defer(sale)
        self.data.get("k")
        self.data.run_or_defer(sale)
        self.data.get("k", deferred=True)
        self.assertEqual(arrived, [("1", "true"), ("1", "repeated"), ("2", None), ("1", "true"), ("1", None)])

        # After one write has failed to reach the node, the next write takes another node.
        nodes = itertools.cycle("23")
        self.assertRaises(DuetError, self.data.tuned(timeout=1).run_or_defer, sale)
        self.assertIn(self.data.run_or_defer(sale).ticket, ["2-1", "3-1"])


@also_with_asyncio
class Watches(MockTest):
    def test_closing_ends_the_loop_of_another_thread(self):
        self.node.usual = quiet_watch
        self.enterContext(mock.patch("duet_client._feed.SILENCE", 10 * PATIENCE))
        self.enterContext(mock.patch("duet_client._exchange.SILENCE", 10 * PATIENCE))
        for closes_client in (False, True):
            watch = self.data.watch()
            loop = self.in_thread(list, watch)
            self.assertRaises(TimeoutError, loop.result, 0.05)
            (self.client if closes_client else watch).close()
            self.assertEqual(loop.result(PATIENCE), [])

    def test_a_watch_outlasts_its_token_and_a_failing_proxy(self):
        def first(exchange):
            exchange.stream()
            exchange.event("put", "1", key="a")
            exchange.event("problem", code="invalid_token", detail="", **{"class": "caller"})

        def broken(exchange):
            exchange.stream()
            exchange.event("put", "1", key="b")

        def whole(exchange):
            broken(exchange)
            exchange.event("put", "2", key="c")
            exchange.event("problem", code="compacted", detail="", **{"class": "caller"})

        login = Exchange.succeed
        pages = [lambda it, status=status: it.answer(status=status) for status in (503, 429)]
        self.node.script = [login, first, lambda it: it.refuse("invalid_token", "caller"), login, *pages, broken, whole]
        watch = self.connect(user="ada", password="secret").namespace("data").watch()

        self.assertEqual([next(watch).entry.key for _ in range(3)], [b"a", b"b", b"c"])
        self.assertEqual([self.last.headers["last-event-id"], self.last.headers["authorization"]], ["1", "Bearer token-4"])
        self.fails("compacted", next, watch)

    def test_a_short_request_goes_first_after_a_bad_gateway(self):
        self.node.script = [*[lambda it: it.answer(status=502)] * 2, lambda it: it.refuse("no_route", "caller"), quiet_watch]
        self.data.watch()
        routes = [request.route.rpartition("/")[2] for request in self.node.requests]
        self.assertEqual(routes, ["watch", "ready", "ready", "watch"])

    def test_a_new_stream_alone_does_not_make_a_mirror_younger(self):
        def stream(kind):
            def answer(exchange):
                exchange.stream()
                exchange.event(kind, "1")

            return answer

        self.node.script = [stream("complete"), stream("progress"), stream("progress")]
        with contextlib.closing(self.data.mirror("")) as mirror:
            confirmed = time.monotonic()
            until(lambda: not self.node.script)
            self.assertLessEqual(time.monotonic() - confirmed, mirror.age)

    def test_a_mirror_hides_an_unfinished_read(self):
        def first(exchange):
            exchange.stream()
            exchange.event("present", "1", key="old")
            exchange.event("complete", "2")
            exchange.event("restarted", "3")
            exchange.event("present", "4", key="new")

        def second(exchange):
            exchange.stream()
            may_finish.wait()
            exchange.event("complete", "5")
            exchange.event("problem", code="permission_denied", detail="", **{"class": "caller"})

        may_finish = threading.Event()
        self.node.script = [first, second]
        mirror = self.data.mirror("")
        until(lambda: not self.node.script)
        self.assertEqual(list(mirror.keys()), [b"old"])
        self.assertFalse(mirror.changed(0))

        with self.assertLogs("duet_client") as logs:
            may_finish.set()
            self.assertTrue(mirror.changed(PATIENCE))
            self.fails("permission_denied", mirror.changed)
            until(lambda: logs.records)
        self.assertEqual(list(mirror.keys()), [b"new"])

    def test_a_holder_without_a_watch_reads_its_key(self):
        self.node.script = [
            lambda it: it.answer({"id": "7"}),
            lambda it: it.answer({"token": "1", "key": "oven/7", "version": "1"}),
            lambda it: it.refuse("quota_exceeded", "caller"),
            lambda it: it.refuse("not_found", "caller"),
        ]
        self.assertTrue(self.data.lock("oven", ttl=3600).wait_lost(PATIENCE))
        self.assertEqual(self.node.script, [])


class Persistent(Exchange):
    protocol_version = "HTTP/1.1"


@also_with_asyncio
class Connections(MockTest):
    def setUp(self):
        super().setUp()
        self.node.RequestHandlerClass = Persistent

    def test_a_connection_serves_until_the_server_closes_it(self):
        self.data.put("k", "1")
        self.data.put("k", "2")
        self.assertEqual(len({request.client_address for request in self.node.requests}), 1)

        # A write on the closed connection would end unknown.
        self.last.connection.shutdown(socket.SHUT_RDWR)
        self.data.put("k", "3")

    def test_failures_replace_a_connection_as_long_as_that_can_help(self):
        def connections_for_failures(count):
            self.node.script = [lambda it: it.answer({"code": "corrupt", "class": "fatal", "detail": ""}, 500)] * count
            for _ in range(count):
                self.fails("corrupt", self.data.get, "k")
            return len({request.connection for request in self.node.requests[-count:]})

        # Behind a balancer, each new connection can lead to a better node. After 16 failures, the client stops trying.
        self.enterContext(mock.patch("duet_client._pools._PROBE_PAUSE", math.inf))
        self.assertEqual(connections_for_failures(30), 17)

        # A success shows that a better node exists.
        self.data.get("k")
        self.assertEqual(connections_for_failures(3), 3)

        # After each pause, the client tries again.
        connections_for_failures(30)
        self.enterContext(mock.patch("duet_client._pools._PROBE_PAUSE", 0))
        self.assertEqual(connections_for_failures(3), 3)

    def test_answers_of_all_shapes(self):
        head = b'HTTP/1.1 200 OK\r\nETag: "1"\r\n'
        large = os.urandom(3_000_000)
        for answer, value in [
            (head + b"Transfer-Encoding: chunked\r\n\r\n1\r\na\r\n2\r\nbc\r\n0\r\n\r\n", b"abc"),
            (b"HTTP/1.1 103 Early Hints\r\nETag: x\r\n\r\n" + head + b"Content-Length: 1\r\n\r\na", b"a"),
            (head + b"Content-Length: 3000000\r\n\r\n" + large, large),
        ]:
            self.node.script = [lambda it, answer=answer: it.wfile.write(answer)]
            self.assertEqual(self.data.get("k").value, value)

    def test_a_damaged_answer_leaves_a_write_unknown(self):
        def send(exchange, answer):
            exchange.wfile.write(answer)
            exchange.close_connection = True

        for answer in [b"SSH-2.0\r\n", b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\ncut", b"HTTP/1.1 200 OK\r\nETa"]:
            self.node.script = [lambda it, answer=answer: send(it, answer)]
            self.fails("outcome_unknown", self.data.add, "k")

    def test_a_path_stays_a_path(self):
        self.client.request("GET", "/v1/users/é b\r\nx: y", query={"a b\n": "c"})
        self.assertEqual([self.last.route, self.last.query["a b\n"]], ["/v1/users/%C3%A9%20b%0D%0Ax:%20y", "c"])


class SharedGets(MockTest):
    uses_asyncio = True

    def gather(self, keys):
        async def read():
            return await asyncio.gather(*map(self.data.wrapped.get, keys), return_exceptions=True)

        return Awaited.resolve(read())

    def test_many_gets_need_few_requests(self):
        def answer(exchange):
            steps = json.loads(exchange.body or "{}").get("then", [])
            rows = [{"value": "1", "version": "1", "written_ms": 1} for _ in steps]
            exchange.answer({"results": rows} if steps else 1)

        self.node.usual = answer
        keys = [b"k%d" % number for number in range(64)]
        self.assertEqual([(entry.key, entry.text) for entry in self.gather(keys)], [(key, "1") for key in keys])
        self.assertEqual(len(self.node.requests), 4)

    def test_a_refused_key_fails_only_its_own_get(self):
        self.node.usual = lambda it: it.answer() if it.query.get("key") == "k" else it.refuse("permission_denied", "caller")
        *allowed, denied = self.gather(["k"] * 9 + ["secret"])
        self.assertEqual([{entry.text for entry in allowed}, denied.code], [{"1"}, "permission_denied"])


class SharedPuts(MockTest):
    uses_asyncio = True

    def gather(self, keys):
        async def write():
            return await asyncio.gather(*(self.data.wrapped.put(key, "v") for key in keys), return_exceptions=True)

        return Awaited.resolve(write())

    def setUp(self):
        super().setUp()
        self.node.is_eventual = False
        self.node.usual = self.answer

    def answer(self, exchange):
        exchange.answer({"version": "shared"}, duet_position="1.1.1", etag='"own"')

    def test_puts_of_different_keys_share_a_request(self):
        self.assertEqual(self.gather("abcdefd"), ["own", "own", "own", "shared", "shared", "shared", "own"])

    def test_a_refused_key_fails_only_its_own_put(self):
        self.node.usual = lambda it: (
            self.answer(it) if it.query.get("key", "s") != "s" else it.refuse("permission_denied", "caller")
        )
        *allowed, denied = self.gather("abcdefs")
        self.assertEqual([set(allowed), denied.code], [{"own"}, "permission_denied"])

    def test_the_next_write_of_a_key_waits_until_it_fences_a_cancelled_one(self):
        async def write():
            puts = [asyncio.create_task(self.data.wrapped.put(key, "old")) for key in "ak"]
            await asyncio.to_thread(until, lambda: len(self.node.requests) == 2)
            puts[1].cancel()
            await asyncio.wait([puts[1]])
            await self.data.wrapped.put("other", "new")
            with self.assertRaises(DuetError):
                await self.data.wrapped.tuned(timeout=SHORT).put("k", "new")

            puts[0].cancel()
            await asyncio.wait([puts[0]])
            await self.data.wrapped.put("k", "new")

        self.node.usual = lambda it: it.hang() if it.body == b"old" else self.answer(it)
        Awaited.resolve(write())
        self.assertEqual([len(self.node.requests), self.last.headers["duet-attempt"]], [4, "4 4 1.1.1"])

    def test_no_write_overtakes_a_cancelled_put(self):
        async def write():
            puts = [asyncio.create_task(self.data.wrapped.put(key, "old")) for key in "abcdef"]
            await asyncio.to_thread(until, lambda: len(self.node.requests) == 4)
            puts[-1].cancel()
            await asyncio.wait([puts[-1]])
            with self.assertRaises(DuetError):
                await self.data.wrapped.tuned(timeout=SHORT).put("f", "new")
            for put in puts:
                put.cancel()

        self.node.usual = lambda it: it.hang() if it.route.endswith("/batch") else self.answer(it)
        Awaited.resolve(write())
        self.assertEqual(len(self.node.requests), 4)


class Cancellation(MockTest):
    uses_asyncio = True

    def test_polling_keeps_the_stream(self):
        async def poll():
            return await asyncio.wait_for(anext(watch.wrapped), 0.01)

        self.node.usual = quiet_watch
        watch = self.data.watch()
        for _ in range(3):
            self.assertRaises(TimeoutError, Awaited.resolve, poll())

        self.last.event("put", "1", key="k")
        self.assertEqual(self.in_thread(next, watch).result(PATIENCE).entry.key, b"k")
        self.assertEqual(len(self.node.requests), 1)

    def cancel(self, coroutine):
        call = asyncio.run_coroutine_threadsafe(coroutine, Awaited.loop)
        until(lambda: not self.node.script)
        call.cancel()

    def test_a_cancelled_write_is_remembered(self):
        self.node.script = [Exchange.hang]
        self.cancel(self.data.wrapped.put("k", "v"))
        until(lambda: self.data.session.endswith(f"after.{self.last.headers['duet-before-ms']}"))

    def test_a_cancelled_waiter_leaves_the_queue(self):
        self.node.script = [lambda it: it.answer({"id": "7"}), Exchange.hang]
        self.cancel(self.data.wrapped.lock("oven", ttl=3600))
        until(lambda: self.last.command == "DELETE")


if __name__ == "__main__":
    faulthandler.dump_traceback_later(5 * PATIENCE, exit=True)
    unittest.main()
