"""A server on loopback whose answers a test chooses, and a way to run one test with both Python clients."""

import asyncio
import inspect
import json
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlsplit

from duet_client import Client, DuetError, aio

PATIENCE = 60
"""The seconds after which a test counts as stuck."""


def until(condition):
    deadline = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < deadline, "the condition has not come true"
        time.sleep(0.005)


class Exchange(BaseHTTPRequestHandler):
    """One request. If the test sends no answer, the connection breaks."""

    def do_GET(self):
        url = urlsplit(self.path)
        self.route = url.path
        self.query = dict(parse_qsl(url.query, keep_blank_values=True))
        self.body = self.rfile.read(int(self.headers.get("content-length", 0)))
        self.tokens = set(self.headers.get("duet-session", "").split(",")) - {""}

        with suppress(OSError):
            if self.server.is_eventual and "duet-attempt" in self.headers:
                self.refuse("epoch_changed")
            else:
                self.server.requests.append(self)
                (self.server.script.pop(0) if self.server.script else self.server.usual)(self)

    do_POST = do_PUT = do_DELETE = do_PATCH = do_GET

    def log_message(self, *arguments):
        pass

    def begin(self, status=200, **headers):
        self.send_response(status)
        if self.server.tells_time:
            # The cluster's time has nothing to do with the date of the client.
            headers["duet_time_ms"] = int(time.monotonic() * 1000)
        for name, value in {"etag": '"1"', **headers}.items():
            self.send_header(name.replace("_", "-"), value)
        self.end_headers()

    def answer(self, document=1, status=200, **headers):
        body = json.dumps(document).encode()
        self.begin(status, content_length=len(body), **headers)
        self.wfile.write(body)

    def succeed(self):
        if self.route.endswith("/batch"):
            steps = json.loads(self.body).get("then", [])
            self.answer({"held": True, "version": "1", "results": [{"value": next(iter(one))} for one in steps]})
        elif self.route == "/v1/login":
            self.answer({"token": f"token-{len(self.server.requests)}"})
        else:
            self.answer()

    def refuse(self, code, kind="retry"):
        self.answer({"code": code, "class": kind, "detail": code}, 503 if kind == "retry" else 400)

    def drop(self):
        pass

    def hang(self):
        self.server.ended.wait()

    def trickle(self):
        while not self.server.ended.wait(0.02):
            self.wfile.write(b"x")

    def stream(self):
        self.begin(content_type="text/event-stream; charset=utf-8")

    def event(self, kind, cursor=None, **data):
        last_line = f"id: {cursor}\n" if cursor else ""
        self.wfile.write(f"event: {kind}\ndata: {json.dumps(data)}\n{last_line}\n".encode())


class MockNode(ThreadingHTTPServer):
    """Answers with the functions in `script`, one for each request, and afterwards with `usual`."""

    request_queue_size = 256

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Exchange)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.requests = []
        self.script = []
        self.usual = Exchange.succeed
        self.is_eventual = True
        self.tells_time = True
        self.ended = threading.Event()
        threading.Thread(target=self.serve_forever, args=[0.01], daemon=True).start()

    def __exit__(self, *error):
        self.ended.set()
        self.shutdown()
        self.server_close()


class Awaited:
    """Gives an object of `aio` the interface of its blocking twin."""

    loop = asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever, daemon=True).start()

    def __init__(self, wrapped):
        self.wrapped = wrapped

    @classmethod
    def resolve(cls, result):
        if inspect.isawaitable(result):
            result = asyncio.run_coroutine_threadsafe(asyncio.wait_for(result, None), cls.loop).result()
        return cls(result) if type(result).__module__ == aio.__name__ or inspect.isasyncgen(result) else result

    def __getattr__(self, name):
        found = getattr(self.wrapped, name)
        return (lambda *args, **options: self.resolve(found(*args, **options))) if callable(found) else found

    def __iter__(self):
        return self

    def __next__(self):
        try:
            return self.resolve(anext(self.wrapped))
        except StopAsyncIteration:
            raise StopIteration from None


class ClientTest(unittest.TestCase):
    uses_asyncio = False

    def connect(self, addresses, timeout=PATIENCE, **options):
        client = Awaited.resolve((aio.Client if self.uses_asyncio else Client)(addresses, timeout=timeout, **options))
        self.addCleanup(client.close)
        return client

    def in_thread(self, function, *arguments):
        executor = ThreadPoolExecutor(1)
        self.addCleanup(executor.shutdown, wait=False)
        return executor.submit(function, *arguments)

    def fails(self, code, function, *arguments, **options):
        with self.assertRaises(DuetError) as caught:
            self.in_thread(lambda: function(*arguments, **options)).result(PATIENCE)
        self.assertEqual(caught.exception.code, code, caught.exception)


def also_with_asyncio(case):
    """Adds a copy of a test class that uses `aio.Client`."""
    name = f"{case.__name__}WithAsyncio"
    setattr(inspect.getmodule(case), name, type(name, (case,), {"uses_asyncio": True}))
    return case
