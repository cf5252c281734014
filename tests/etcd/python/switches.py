"""What programs with the Python library etcd3 do while somebody else switches the mode of the namespace.

`switches.py HOST:PORT,…` prints a line for each success and each error, and ends with its standard input.
"""

import os
import sys
import threading
import time

import etcd3

# A pause keeps the load low: other clients share the machine.
PAUSE = 0.05
# How long a request may take.
PATIENCE = 30

ended = threading.Event()


def say(*words):
    # One write a line: threads share the output.
    sys.stdout.write(" ".join(map(str, words)) + "\n")
    sys.stdout.flush()


def attempt(what, request):
    """Makes a request and prints how it went."""
    try:
        say(what, request())
    except Exception as error:
        say("error", what, f"{type(error).__name__}: {error}".replace("\n", " "))
        return False
    finally:
        time.sleep(PAUSE)
    return True


def write(etcd):
    number = 1

    def put():
        etcd.put("python/number", str(number))
        return number

    while not ended.is_set():
        number += attempt("put", put)


def read(etcd):
    while not ended.is_set():
        attempt("get", lambda: int(etcd.get("python/number")[0] or 0))


def watch(etcd):
    """Reads the present state and continues from there, again whenever the watch ends."""

    def follow():
        found = etcd.get_response("python/number")
        for kv in found.kvs:
            say("watch", kv.value.decode())
        events, _ = etcd.watch("python/number", start_revision=found.header.revision + 1)
        for event in events:
            say("watch", event.value.decode())
        return "ended"

    while not ended.is_set():
        attempt("watch", follow)


def lease(etcd):
    """Keeps one value for as long as the program runs. The library leaves the renewals to the program."""
    granted = etcd.lease(10)
    etcd.put("python/leased", "here", lease=granted)
    while not ended.wait(1):
        attempt("lease", lambda: granted.refresh()[0].TTL)


def lock(etcd):
    """Holds a lock for as long as the program runs, while another one tries to get it."""
    held = etcd.lock("python", ttl=10)
    say("lock", "held" if held.acquire(PATIENCE) else "refused")

    def other():
        return "stolen" if etcd.lock("python", ttl=10).acquire(1) else "refused"

    while not ended.is_set():
        attempt("lock", other)
        attempt("hold", lambda: held.refresh()[0].TTL)


def main():
    host, port = sys.argv[1].split(",")[0].split(":")
    for task in (write, read, watch, lease, lock):
        etcd = etcd3.client(host=host, port=int(port), timeout=PATIENCE)
        threading.Thread(target=task, args=[etcd], daemon=True).start()
    sys.stdin.read()
    ended.set()
    say("end")
    # The library's threads do not end by themselves.
    os._exit(0)


if __name__ == "__main__":
    main()
