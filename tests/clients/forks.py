"""Forks a process that uses the Python package.

DUET_URLS names nodes with the administrator `ops`. With https, API_CERT is the file of their certificate.
"""

import asyncio
import ctypes
import faulthandler
import gc
import os
import signal
import ssl
import stat
import subprocess
import sys
import threading
import time
import traceback
import unittest
from contextlib import ExitStack, contextmanager, suppress

import duet_client
import httpx
from duet_client import Client, DuetError, aio

PATIENCE = 60
"""The seconds after which a child counts as stuck."""
TRUST = ssl.create_default_context(cafile=os.environ.get("API_CERT"))


def connect(kind=Client, **options):
    if "transport" not in options:
        options["verify"] = TRUST
    return kind(os.environ["DUET_URLS"], user="ops", password="secret", **options)


def start(work, *arguments, fork=os.fork):
    """Runs a function in a child, and returns the child's id."""
    if child := fork():
        return child
    try:
        signal.alarm(PATIENCE)
        work(*arguments)
        os._exit(0)
    except BaseException:
        traceback.print_exc()
        os._exit(1)


def join(*children):
    codes = [os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) for child in children]
    assert not any(codes), f"the children have ended with {codes}"


@contextmanager
def refused():
    try:
        yield
    except DuetError as error:
        assert isinstance(error, duet_client.ForkError), repr(error)
        assert (error.code, error.kind) == ("forked", "caller") and "fork" in str(error), repr(error)
    else:
        raise AssertionError("the child was not refused")


def local_port(response):
    return response.extensions["network_stream"].get_extra_info("client_addr")[1]


def sockets():
    """Returns the descriptors of this process's sockets."""
    found = set()
    for descriptor in range(256):
        with suppress(OSError):
            if stat.S_ISSOCK(os.fstat(descriptor).st_mode):
                found.add(descriptor)
    return found


def setUpModule():
    with connect(timeout=PATIENCE) as client:
        client.create_namespace("forks")


def tearDownModule():
    with connect(timeout=PATIENCE) as client:
        client.delete_namespace("forks")


class Blocking(unittest.TestCase):
    def setUp(self):
        self.ports = []
        self.client = self.enterContext(connect(event_hooks={"response": [lambda r: self.ports.append(local_port(r))]}))
        self.data = self.client.namespace("forks")
        self.key = self.id()
        self.data.put(self.key, "parent")

    def read_and_count(self, number):
        self.data.put(f"user/{number}", str(number))
        for _ in range(10):
            self.assertEqual(self.data.get(f"user/{number}").text, str(number))
            self.data.add(f"{self.key}/sum")

    def test_each_process_gets_its_own_answers_and_every_write_counts(self):
        def child(number):
            self.data.get(self.key)
            grandchild = start(self.read_and_count, number + 10)
            self.read_and_count(number)
            join(grandchild)

        children = [start(child, number) for number in (1, 2)]
        self.read_and_count(0)
        join(*children)
        self.assertEqual(self.data.counter(f"{self.key}/sum"), 50)

    def test_a_fork_without_the_hooks_of_python(self):
        def child(parents_port):
            self.read_and_count(1)
            self.assertNotEqual(self.ports[-1], parents_port)

        join(start(child, self.ports[-1], fork=ctypes.PyDLL(None).fork))
        self.read_and_count(0)
        self.assertEqual(self.data.counter(f"{self.key}/sum"), 20)

    def test_other_threads_hold_every_turn(self):
        arrived = threading.Semaphore(0)
        forked = threading.Event()

        def hold(request):
            if threading.current_thread() is not threading.main_thread():
                arrived.release()
                forked.wait()

        data = self.enterContext(connect(timeout=PATIENCE, event_hooks={"request": [hold]})).namespace("forks")
        data.add("turns")
        threads = [threading.Thread(target=data.add, args=["turns"]) for _ in range(64)]
        for thread in threads:
            thread.start()
            arrived.acquire()

        child = start(data.add, "turns")
        forked.set()
        for thread in threads:
            thread.join()
        join(child)
        self.assertEqual(data.counter("turns"), 66)

    def test_the_mutexes_are_held(self):
        # No public call holds a mutex long enough for a test.
        target = self.data._target
        with target.session._lock.get(), target.namespace.writes.numbers.get()._lock:
            join(start(self.read_and_count, 1))

    def test_a_child_continues_the_session(self):
        session = self.data.session
        join(start(lambda: self.assertEqual(self.data.session, session)))

    def test_a_watch_stays_with_the_parent(self):
        def child():
            with refused():
                next(watch)
            watch.close()
            with self.data.watch(key=self.key, after=watch.cursor) as own:
                self.assertEqual(next(own).entry.text, "first")
            self.client.close()

        with self.data.watch(key=self.key) as watch:
            self.data.put(self.key, "first")
            join(start(child))
            self.data.put(self.key, "second")
            self.assertEqual([next(watch).entry.text, next(watch).entry.text], ["first", "second"])

    def test_a_mirror_stays_current_in_every_process(self):
        def child(text, generations):
            self.data.put(self.key, text)
            while mirror[self.key].text != text:
                mirror.changed()
            if generations:
                join(start(child, f"{text}'s child", generations - 1))
            mirror.close()

        with self.data.mirror(self.key) as mirror:
            join(start(child, "child", 1))
            child("parent again", 0)

    def test_a_mirror_follows_before_the_child_reads_it(self):
        def child():
            while len(self.ports) == responses:
                time.sleep(0.01)

        with self.data.mirror(self.key):
            responses = len(self.ports)
            join(start(child))

    def test_a_mirror_of_asyncio_outlives_its_loop_and_a_fork(self):
        async def child():
            await data.put(self.key, "child")
            while mirror[self.key].text != "child":
                await mirror.changed()

        data = connect(aio.Client).namespace("forks")
        mirror = asyncio.run(data.mirror(self.key))
        join(start(lambda: asyncio.run(child())))
        asyncio.run(mirror.close())

    def test_a_child_keeps_no_socket_of_the_parent_open(self):
        before = sockets()
        with connect() as client, client.namespace("forks").watch(key=self.key):
            opened = sockets() - before
            self.assertTrue(opened)
            join(start(lambda: self.assertFalse(opened & sockets())))

    def test_a_lock_stays_with_the_parent(self):
        def child():
            blocks.close()
            self.assertIsNotNone(self.data.lock_holder("oven"))
            self.assertTrue(lock.lease.lost)
            for use in (lock.release, lock.__enter__, lease.revoke, lambda: self.data.put("k", "v", lease=lease)):
                with refused():
                    use()
            with self.data.lock("stove", ttl=PATIENCE) as own:
                self.assertFalse(own.lease.lost)

        with ExitStack() as blocks:
            lock = blocks.enter_context(self.data.lock("oven", ttl=PATIENCE))
            lease = blocks.enter_context(self.data.lease(PATIENCE))
            self.data.put(self.key, "leased", lease=lease)
            join(start(child))
            self.assertEqual(self.data.lock_holder("oven").token, lock.token)
            self.assertEqual(self.data.get(self.key).text, "leased")
        self.assertIsNone(self.data.lock_holder("oven"))

    def test_a_transport_of_the_user_is_refused(self):
        def child(client):
            with client, refused():
                client.namespaces()

        for options in (
            {"transport": httpx.HTTPTransport(verify=TRUST)},
            {"mounts": {"all://": httpx.HTTPTransport(verify=TRUST)}},
        ):
            with connect(**options) as client:
                # Without connections, the transport is still safe to inherit.
                join(start(client.namespaces))
                client.namespaces()
                join(start(child, client))
                client.namespaces()

    def test_a_closed_client_stays_closed(self):
        self.client.close()
        join(start(self.assertRaises, RuntimeError, self.client.namespaces))

    def test_a_child_exits_while_the_pool_is_locked(self):
        subprocess.run([sys.executable, __file__, "exit"], check=True)


def exit_while_the_pool_is_locked():
    """Lets a child run all finalizers, which `os._exit` would skip."""
    # With this option, requests pass through httpx.
    client = connect(follow_redirects=False)
    watch = client.namespace("forks").watch(key="exit")
    *_, connection = watch._runner._borrowed
    mutex = connection._client._transport._pool._optional_thread_lock
    mutex.__enter__()
    if child := os.fork():
        mutex.__exit__()
        join(child)
        watch.close()
    else:
        signal.alarm(PATIENCE)
        del watch, client, connection
        gc.collect()


class Asyncio(unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self):
        async def note(response):
            self.ports.append(local_port(response))

        asyncio.get_running_loop().set_debug(False)
        self.ports = []
        self.client = await self.enterAsyncContext(connect(aio.Client, timeout=PATIENCE, event_hooks={"response": [note]}))
        self.data = self.client.namespace("forks")
        self.key = self.id()

    async def in_child(self, work):
        await asyncio.to_thread(join, start(lambda: asyncio.run(work())))

    async def test_a_child_has_its_own_connections_and_turns(self):
        async def count():
            # With more requests than slots, some requests wait in this event loop.
            await asyncio.gather(*(self.data.add(self.key) for _ in range(70)))

        await count()
        await self.in_child(count)
        await count()
        self.assertEqual(await self.data.counter(self.key), 210)

    async def test_closing_in_a_child_leaves_the_watch_connected(self):
        async def child():
            await watch.close()
            await self.client.close()
            gc.collect()
            with refused():
                await anext(watch)

        async with await self.data.watch(key=self.key) as watch:
            await self.in_child(child)
            await self.data.put(self.key, "later")
            responses = len(self.ports)
            self.assertEqual((await anext(watch)).entry.text, "later")
            self.assertEqual(len(self.ports), responses, "the watch has connected again")

    async def test_a_lock_stays_with_the_parent(self):
        async def child():
            await lock.__aexit__(None, None, None)
            self.assertTrue(lock.lease.lost)
            with refused():
                await lock.release()

        async with await self.data.lock(self.key, ttl=PATIENCE) as lock:
            await self.in_child(child)
            self.assertEqual((await self.data.lock_holder(self.key)).token, lock.token)
        self.assertIsNone(await self.data.lock_holder(self.key))

    async def test_a_transport_of_the_user_is_refused(self):
        async def child():
            with refused():
                await client.namespaces()
            await client.close()

        async with connect(aio.Client, transport=httpx.AsyncHTTPTransport(verify=TRUST)) as client:
            await client.namespaces()
            await self.in_child(child)
            await client.namespaces()


if __name__ == "__main__":
    # A process that is stuck prints its stack, and ends.
    faulthandler.register(signal.SIGALRM, chain=True)
    signal.alarm(10 * PATIENCE)
    if sys.argv[1:] == ["exit"]:
        exit_while_the_pool_is_locked()
    else:
        unittest.main()
