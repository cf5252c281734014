"""Uses updates, mirrors and locks of the Python package. DUET_URLS names nodes with the administrator `ops`."""

import asyncio
import faulthandler
import os
import unittest
import uuid

from duet_client import DELETE, step, when
from mock_node import PATIENCE, Awaited, ClientTest, also_with_asyncio, until

HOUR = 3600


@also_with_asyncio
class Habits(ClientTest):
    def setUp(self):
        self.client = self.connect(os.environ["DUET_URLS"], user="ops", password="secret")
        self.strong = self.client.namespace("strong")
        self.eventual = self.client.namespace("eventual")
        self.key = uuid.uuid4().hex

    def test_concurrent_updates_all_count_and_keep_the_ttl(self):
        self.strong.put_json(self.key, [], ttl=HOUR)
        expires = self.strong.get(self.key).expires
        updates = [self.in_thread(self.strong.update_json, self.key, lambda old, n=n: [*old, n]) for n in range(8)]

        self.assertEqual([update.result()[-1] for update in updates], list(range(8)))
        self.assertCountEqual(self.strong.get_json(self.key), range(8))
        self.assertEqual(self.strong.get(self.key).expires, expires)

    def test_an_update_creates_and_deletes(self):
        self.assertEqual(self.strong.update(self.key, lambda entry: entry or ""), "")
        self.assertRaises(ZeroDivisionError, self.strong.update, self.key, lambda _: 1 / 0)
        self.assertRaises(TypeError, self.strong.update, self.key, lambda _: None)
        self.assertEqual(self.strong.get(self.key).value, b"")

        self.strong.update(self.key, lambda _: DELETE)
        self.assertIsNone(self.strong.get(self.key))
        self.fails("unsupported", self.eventual.update, self.key, lambda _: "v")

    def test_only_asyncio_awaits_the_function_of_an_update(self):
        async def later(entry):
            return "v"

        if self.uses_asyncio:
            self.assertEqual(self.strong.update(self.key, later), "v")
        else:
            self.assertRaises(TypeError, self.strong.update, self.key, later)

    def test_shared_gets_have_the_results_of_single_ones(self):
        async def compare(data):
            await data.put(f"{self.key}/plain", b"\xff")
            await data.put(f"{self.key}/ending", "", ttl=3600)
            keys = [f"{self.key}/{name}" for name in ("plain", "ending", "absent")] * 4
            self.assertEqual(await asyncio.gather(*map(data.get, keys)), [await data.get(key) for key in keys])

        if self.uses_asyncio:
            for data in (self.strong, self.eventual):
                Awaited.resolve(compare(data.wrapped))

    def test_a_mirror_promises_no_freshness(self):
        self.assertRaises(ValueError, self.eventual.tuned(freshness="quorum").mirror, self.key)

    def test_a_mirror_follows_every_kind_of_change(self):
        def follow(data):
            data.put(f"{self.key}/a", "1")
            data.add(f"{self.key}/counter")
            data.set_field(f"{self.key}/map", "colour", "blue")
            mirror = data.mirror(self.key)
            self.assertEqual([(entry.type, entry.text) for entry in mirror.values()], [(None, "1"), ("counter", "1")])
            self.assertEqual(mirror.elements(f"{self.key}/map")[b"colour"].text, "blue")

            data.batch([step.delete_prefix(self.key), step.put(f"{self.key}/b", "2")])
            until(lambda: [entry.text for entry in mirror.values()] == ["2"])
            data.expire(f"{self.key}/b", 0.01)
            until(lambda: not mirror.snapshot())

            mirror.close()
            until(lambda: not mirror.changed())
            self.assertIsNone(mirror.error)

        follow(self.strong)
        follow(self.eventual)

    def test_a_holder_learns_of_any_change_of_its_key(self):
        for change in (self.strong.delete, lambda key: self.strong.put(key, "data")):
            lock = self.strong.lock(self.key, ttl=HOUR)
            holds = when.holds(lock.wrapped if self.uses_asyncio else lock)
            self.assertFalse(lock.wait_lost(0.1))
            self.assertTrue(self.strong.transaction([holds], []).held)

            change(lock.key)
            self.assertFalse(self.strong.transaction([holds], []).held)
            self.assertTrue(lock.wait_lost(PATIENCE))
            self.assertTrue(lock.lease.lost)
            lock.release()

    def test_a_waiter_leaves_nothing_behind(self):
        lock = self.strong.lock(self.key, ttl=HOUR)
        self.fails("locked", self.strong.lock, self.key, ttl=HOUR, wait=0.05)
        self.assertEqual([entry.key for entry in self.strong.scan(prefix=self.key)], [lock.key])

        self.client.close()
        self.assertTrue(lock.lost)


if __name__ == "__main__":
    faulthandler.dump_traceback_later(5 * PATIENCE, exit=True)
    unittest.main()
