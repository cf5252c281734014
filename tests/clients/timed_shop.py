"""The example web shop, with headers that name the worker and tell how long its longest call to Duet took."""

import os
import threading
import time

import web_shop
from duet_client._blocking_runner import Runner

request = threading.local()
run = Runner.run


def timed_run(runner, operation):
    start = time.monotonic()
    try:
        return run(runner, operation)
    finally:
        request.longest = max(getattr(request, "longest", 0), time.monotonic() - start)


def application(environ, start_response):
    def start(status, headers):
        measured = {"Worker": os.getpid(), "Longest-Call": request.longest, "Timeout": web_shop.TIMEOUT}
        return start_response(status, headers + [(name, str(value)) for name, value in measured.items()])

    assert web_shop.settings.error is None, web_shop.settings.error
    request.longest = 0
    return web_shop.application(environ, start)


# Every call of the package passes through this method.
Runner.run = timed_run
