"""Runs one job of `make bench NAME=wide` with Duet's package or with redis-py, and prints the sample as JSON.

    load.py threads|asyncio URL JOB

`src/wide/job.rs` describes the job and the sample, and `src/wide/load.rs` the operations.
"""

import asyncio
import functools
import itertools
import json
import random
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any, TypedDict

lazy import duet_client
lazy import redis
lazy import redis.asyncio

LEASE_SECONDS = 60

# An operation takes the key of its turn. With asyncio, it returns an awaitable.
type Operations = dict[str, Callable[[str], Any]]


class Step(TypedDict):
    op: str
    expected: int | None


class Job(TypedDict):
    steps: list[Step]
    clients: int
    namespace: str
    name: str
    prefix: str
    size: int
    first_new_key: int | None
    value_bytes: int
    history_start: dict[str, Any]
    warm_up_seconds: float | None
    seconds: float
    seed: int


def duet_operations(namespace: duet_client.Namespace | duet_client.aio.Namespace, job: Job) -> Operations:
    """Returns the operations that are one call, with threads and with asyncio."""
    name = job["name"]
    value = value_of(job)
    return {
        "put": lambda key: namespace.put(key, value),
        "get": namespace.get,
        "delete": namespace.delete,
        "update": lambda key: namespace.update(key, lambda _: str(time.monotonic_ns())),
        "count": lambda _: namespace.count(prefix=job["prefix"]),
        "add": namespace.add,
        "add_member": lambda key: namespace.add_member(name, key),
        "set_size": lambda _: namespace.count_members(name),
        "set_field": lambda key: namespace.set_field(name, key, value),
    }


def blocking_duet_operations(namespace: duet_client.Namespace, job: Job) -> Operations:
    prefix = job["prefix"]
    value = value_of(job)
    lasting_watch = functools.cache(lambda: namespace.watch(prefix=prefix))

    def watched_put(key: str) -> None:
        watch = lasting_watch()
        namespace.put(key, value)
        next(watch)

    def replay(_: str) -> int:
        with namespace.watch(prefix=prefix, after=job["history_start"]["cursor"]) as watch:
            return length(itertools.islice(watch, job["size"]))

    return duet_operations(namespace, job) | {
        "watched_put": watched_put,
        "first": lambda _: length(namespace.scan(prefix=prefix, limit=1)),
        "scan": lambda _: length(namespace.scan(prefix=prefix)),
        "replay": replay,
        "lock": lambda _: namespace.lock(job["name"]).release(),
        "lease": lambda _: namespace.lease(LEASE_SECONDS).revoke(),
    }


def redis_operations(client: redis.Redis | redis.asyncio.Redis, job: Job) -> Operations:
    name = job["name"]
    value = value_of(job)
    return {
        "put": lambda key: client.set(key, value),
        "get": client.get,
        "add": client.incr,
        "add_member": lambda key: client.sadd(name, key),
        "set_size": lambda _: client.scard(name),
        "set_field": lambda key: client.hset(name, key, value),
    }


def value_of(job: Job) -> bytes:
    return random.Random(job["seed"]).randbytes(job["value_bytes"]).hex()[: job["value_bytes"]].encode()


def length(entries: Iterable[object]) -> int:
    return sum(1 for _ in entries)


def keys_of(job: Job, client: int) -> Iterator[str]:
    """Yields the key of each turn of one client."""
    if job["first_new_key"] is None:
        choice = random.Random(client << 32 | job["seed"])
        numbers: Iterator[int] = (choice.randrange(job["size"]) for _ in itertools.count())
    else:
        numbers = itertools.count(job["first_new_key"] + client, job["clients"])
    return (f"{job['prefix']}{number:015}" for number in numbers)


def check(step: Step, result: object) -> None:
    """Compares the result of a step with the number of records that the step must find."""
    if step["expected"] is None:
        return
    found = result if isinstance(result, int) else int(result is not None)
    if found != step["expected"]:
        raise ValueError(f"{step['op']} found {found} records instead of {step['expected']}")


class Phase:
    """The warm-up or the measurement. Every client takes at least one turn in it."""

    def __init__(self, seconds: float) -> None:
        self._began = time.perf_counter()
        self._processor_before = time.process_time()
        self._end = self._began + seconds

    def turns(self, keys: Iterator[str]) -> Iterator[str]:
        yield next(keys)
        while time.perf_counter() < self._end:
            yield next(keys)

    def sample(self, turns: int) -> dict[str, float]:
        return {
            "turns": turns,
            "seconds": time.perf_counter() - self._began,
            "client_processor_seconds": time.process_time() - self._processor_before,
        }


def durations(job: Job) -> list[float]:
    """Returns the duration of each phase. The last phase is the measurement."""
    return [seconds for seconds in (job["warm_up_seconds"], job["seconds"]) if seconds is not None]


def run_in_threads(url: str, job: Job) -> dict[str, float]:
    if url.startswith("redis:"):
        operations = redis_operations(redis.Redis.from_url(url), job)
    else:
        operations = blocking_duet_operations(duet_client.Client(url).namespace(job["namespace"]), job)

    def run_client(phase: Phase, keys: Iterator[str]) -> int:
        turns = 0
        for key in phase.turns(keys):
            for step in job["steps"]:
                check(step, operations[step["op"]](key))
            turns += 1
        return turns

    clients = [keys_of(job, client) for client in range(job["clients"])]
    with ThreadPoolExecutor(len(clients)) as threads:
        for seconds in durations(job):
            phase = Phase(seconds)
            sample = phase.sample(sum(threads.map(functools.partial(run_client, phase), clients)))
    return sample


async def run_in_tasks(url: str, job: Job) -> dict[str, float]:
    if url.startswith("redis:"):
        operations = redis_operations(redis.asyncio.Redis.from_url(url), job)
    else:
        operations = duet_operations(duet_client.aio.Client(url).namespace(job["namespace"]), job)

    async def run_client(phase: Phase, keys: Iterator[str]) -> int:
        turns = 0
        for key in phase.turns(keys):
            for step in job["steps"]:
                check(step, await operations[step["op"]](key))
            turns += 1
        return turns

    clients = [keys_of(job, client) for client in range(job["clients"])]
    for seconds in durations(job):
        phase = Phase(seconds)
        sample = phase.sample(sum(await asyncio.gather(*(run_client(phase, keys) for keys in clients))))
    return sample


def main() -> None:
    concurrency, url, text = sys.argv[1:]
    job: Job = json.loads(text)
    try:
        sample = asyncio.run(run_in_tasks(url, job)) if concurrency == "asyncio" else run_in_threads(url, job)
    except Exception as error:
        # The table shows the first line of a failure, and a traceback has the reason in its last line.
        print(repr(error), file=sys.stderr)
        raise
    print(json.dumps(sample))


if __name__ == "__main__":
    main()
