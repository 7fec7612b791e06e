"""The worker for Python's threads and asyncio. ../protocol.rs describes its input and its events."""

import asyncio
import contextlib
import itertools
import json
import os
import re
import sys
import threading
import time
import traceback
from types import SimpleNamespace

from onceflight import CalleeFailed, OnceflightError, StoreFailed, Table, Unrecorded

RESULT = re.compile(r"#\d+\.\d+")


class PlannedFailure(Exception):
    pass


class Gate:
    """Counts the running calls, and admits no others once it is closed."""

    def __init__(self):
        self.changed = threading.Condition()
        self.running = 0
        self.is_open = True

    def enter(self):
        with self.changed:
            if self.is_open:
                self.running += 1
            return self.is_open

    def leave(self):
        with self.changed:
            self.running -= 1
            self.changed.notify()

    def close(self):
        with self.changed:
            self.is_open = False
            self.changed.wait_for(lambda: self.running == 0)


class Worker:
    def __init__(self, settings):
        self.process = settings.process
        self.history = os.open(settings.history, os.O_APPEND | os.O_WRONLY)
        self.executions = itertools.count()
        self.gate = Gate()
        self.tasks = set()
        self.table = Table(
            settings.url,
            scope=settings.scope,
            lease=settings.lease,
            store_timeout=settings.store_timeout,
            open_timeout=settings.open_timeout,
        )

    def record(self, what, key="", began=None, result=""):
        ended = time.monotonic()
        event = dict(what=what, process=self.process, key=key, began=began or ended, ended=ended, result=result)
        os.write(self.history, f"\n{json.dumps(event)}".encode())

    def steps(self, caller):
        """Yields each call with the pause after it, until the worker stops."""
        for number in itertools.count():
            for step in caller.steps:
                if not self.gate.enter():
                    return
                yield Call(self, caller, [key.format(round=number) for key in step.keys]), step.pause

    def repeat(self, caller):
        for call, pause in self.steps(caller):
            call.make()
            time.sleep(pause)

    async def repeat_async(self, caller):
        for call, pause in self.steps(caller):
            if caller.mode == "Arrivals":
                self.spawn(call.make_async())
            else:
                await call.make_async()
            await asyncio.sleep(pause)

    def spawn(self, coroutine):
        task = asyncio.create_task(coroutine)
        self.tasks.add(task)  # The loop holds only a weak reference.
        task.add_done_callback(self.tasks.remove)


class Call:
    def __init__(self, worker, caller, keys):
        self.worker = worker
        self.caller = caller
        self.keys = keys
        self.options = dict(
            ttl=caller.ttl, stale_for=caller.stale_for or None, renew_before=caller.renew_before or None
        )

    def make(self):
        table = self.worker.table
        key = self.keys[0]
        with self.recorded() as results:
            if self.caller.method == "Forget":
                table.forget(key)
            elif self.caller.method == "Lock":
                with table.one_at_a_time(key):
                    results.extend(self.work([key]))
            elif self.caller.method == "RunMany":
                results.extend(table.run_many(self.keys, self.work))
            else:
                results.append(table.run(key, lambda: self.work([key])[0], **self.options))

    async def make_async(self):
        table = self.worker.table.aio
        key = self.keys[0]

        async def work():
            return (await self.work_async([key]))[0]

        with self.recorded() as results:
            if self.caller.method == "Forget":
                await table.forget(key)
            elif self.caller.method == "Lock":
                async with table.one_at_a_time(key):
                    results.append(await work())
            elif self.caller.method == "RunMany":
                results.extend(await table.run_many(self.keys, self.work_async))
            else:
                results.append(await table.run(key, work, **self.options))

    @contextlib.contextmanager
    def recorded(self):
        """Yields a list for the call's results, and records them or the call's error."""
        record = self.worker.record
        began = time.monotonic()
        results = []
        try:
            yield results
        except (PlannedFailure, CalleeFailed) as error:
            planned = RESULT.search(str(error))
            record("Call", self.keys[0], began, planned[0] if planned else repr(error))
        except (StoreFailed, Unrecorded) as error:
            record("StoreError", self.keys[0], began, repr(error))
        except OnceflightError as error:
            record("Error", self.keys[0], began, repr(error))
        except BaseException:
            record("Error", self.keys[0], began, traceback.format_exc())
        else:
            if self.caller.method == "Forget":
                record("Forget", self.keys[0], began)
            for key, result in zip(self.keys, results):
                record("Call", key, began, str(result))
        self.worker.gate.leave()

    def work(self, keys):
        began = self.begin_work(keys)
        time.sleep(self.caller.work)
        return self.end_work(keys, began)

    async def work_async(self, keys):
        began = self.begin_work(keys)
        await asyncio.sleep(self.caller.work)
        return self.end_work(keys, began)

    def begin_work(self, keys):
        self.worker.record("Leading", keys[0])
        return time.monotonic()

    def end_work(self, keys, began):
        results = [f"#{self.worker.process}.{next(self.worker.executions)}" for _ in keys]
        for key, result in zip(keys, results):
            self.worker.record("Execution", key, began, result)
        if self.caller.method == "RunFailing":
            raise PlannedFailure(results[0])
        return results


def parse(text):
    return json.loads(text, object_hook=lambda fields: SimpleNamespace(**fields))


def main():
    worker = Worker(parse(sys.argv[1]))
    loop = asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever, daemon=True).start()
    worker.record("Ready")
    for line in sys.stdin:
        if not line.strip():
            worker.gate.close()
            worker.record("Stopped")
            continue
        caller = parse(line)
        if caller.mode == "Thread":
            threading.Thread(target=worker.repeat, args=(caller,), daemon=True).start()
        else:
            loop.call_soon_threadsafe(worker.spawn, worker.repeat_async(caller))


if __name__ == "__main__":
    main()
