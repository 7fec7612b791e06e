"""The adapter for Python: `python.py threads`, `python.py asyncio` or `python.py dedupe`.

The adapter executes the driver's commands, which ../README.md describes. In the mode `dedupe`, threads call decorated
functions instead of `Table.run`.
"""

from __future__ import annotations

import asyncio
import functools
import gc
import os
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from typing import Any, Callable

import onceflight
from onceflight import Lead, Response, Table, dedupe

DURATIONS = {"ttl", "stale_for", "renew_before", "timeout", "lease", "max_lead", "store_timeout"}
FLAGS = {"at_most_once", "heartbeat", "background", "recover"}

MODE = sys.argv[1]

output = threading.Lock()


class Failure(Exception):
    """An ordinary failure of the work."""


class Interrupt(BaseException):
    """Ends the work as Ctrl-C does."""


class Command:
    def __init__(self, line: str) -> None:
        self.id, self.verb, *words = line.split()
        fields = dict(word.split("=", 1) for word in words)
        self.key = fields.pop("key", "")
        self.value = fields.pop("value", "")
        self.options = {name: convert(name, text) for name, text in fields.items()}
        self.ending: Future[Command] = Future()
        self.task: asyncio.Task[None] | None = None

    def report(self, text: str) -> None:
        with output:
            print(self.id, text, flush=True)

    @contextmanager
    def reporting_errors(self) -> Iterator[None]:
        try:
            yield
        except Failure as failure:
            self.report(f"failure {failure}")
        except Interrupt:
            self.report("panic")
        except asyncio.CancelledError:
            self.report("aborted")
        except Exception as error:
            self.report(f"error {type(error).__name__}")


def convert(name: str, text: str) -> Any:
    if name in DURATIONS:
        return int(text) / 1000
    if name in FLAGS:
        return text == "1"
    return int(text) if name.startswith("max_") else text


def open_table(options: dict[str, Any]) -> Table:
    options.pop("ttl_from", None)
    on_cancel = "fail_all" if options.pop("fail_all", None) else None
    return Table(completed_ttl=options.pop("ttl", None), on_cancel=on_cancel, **options)


def stated_ttl(value: str) -> float:
    return convert("ttl", value.partition("@")[2])


def result_of(ending: Command) -> str:
    if ending.verb == "fail":
        raise Failure(ending.value)
    if ending.verb == "panic":
        raise Interrupt
    return ending.value


def text_of(result: object) -> str:
    if result is onceflight.BYPASS:
        return "bypass"
    if isinstance(result, Response):
        # The adapter completes with status 0, so any other response is the package's reference to an object.
        return result.data.decode() if result.status == 0 else "object reference"
    return str(result)


def settlement(lead: Lead, ending: Command) -> Callable[[], object]:
    if ending.verb != "return":
        return getattr(lead, ending.verb)
    if "ttl" in ending.options:
        return lambda: lead.complete_for(ending.options["ttl"], ending.value.encode())
    return lambda: lead.complete(ending.value.encode())


def describe(lead: Lead) -> str:
    details = lead.details()
    return f"attempt {details.attempt} fence {details.fence}"


def work(command: Command) -> str:
    command.report("works")
    return result_of(command.ending.result())


async def work_async(command: Command) -> str:
    command.report("works")
    return result_of(await asyncio.wrap_future(command.ending))


@functools.cache
def decorated(table: Table, fingerprint: str | None = None, **options: Any) -> Any:
    """Returns the same function for equal options, because only a function's repeated calls take its fast path."""
    if fingerprint is not None:
        options["fingerprint"] = lambda command: fingerprint
    decorate = dedupe(table, key=lambda command: command.key, scope="", **options)
    return decorate(work_async if MODE == "asyncio" else work)


def call(table: Table, command: Command) -> None:
    options = {"background": False, **command.options}
    with command.reporting_errors():
        if command.verb == "run" and MODE == "dedupe":
            result = decorated(table, **options)(command)
        elif command.verb == "run":
            result = table.run(command.key, lambda: work(command), **options)
        elif command.verb == "renew":
            result = decorated(table, **command.options).renew(command)
        else:
            result = table.begin(command.key, **command.options)
        if isinstance(result, Lead):
            command.report(describe(result))
            with result:
                settlement(result, command.ending.result())()
            result = "ok"
        command.report(text_of(result))


async def call_async(table: Table, command: Command) -> None:
    command.task = asyncio.current_task()
    options = {"background": False, **command.options}
    with command.reporting_errors():
        if command.verb == "run":
            result = await table.aio.run(command.key, functools.partial(work_async, command), **options)
        elif command.verb == "renew":
            result = await decorated(table, **command.options).renew(command)
        else:
            result = await table.aio.begin(command.key, **command.options)
        if isinstance(result, Lead):
            command.report(describe(result))
            with result:
                await table.aio.settle(settlement(result, await asyncio.wrap_future(command.ending)))
            result = "ok"
        command.report(text_of(result))


def execute(table: Table, command: Command) -> str:
    if command.verb == "stats":
        stats = table.stats()
        return f"{stats.in_flight} {stats.waiting}"
    if command.verb == "get":
        return text_of(table.get(command.key, "nothing"))
    if command.verb == "forget" and MODE == "dedupe":
        decorated(table).forget(command)
        return "ok"
    arguments = [argument for argument in (command.key, command.value) if argument]
    getattr(table, command.verb)(*arguments)
    return "ok"


def main() -> None:
    gc.disable()  # No key may depend on the garbage collector for its release.
    loop = asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever).start()
    table = Table()
    values_state_ttl = False  # Python's tables have no option `ttl_from`, so each call passes a function as its TTL.
    calls: dict[str, Command] = {}
    for line in sys.stdin:
        command = Command(line)
        if command.verb in ("run", "begin", "renew"):
            calls[command.id] = command
            if values_state_ttl:
                command.options.setdefault("ttl", stated_ttl)
            if MODE == "asyncio":
                asyncio.run_coroutine_threadsafe(call_async(table, command), loop)
            else:
                threading.Thread(target=call, args=(table, command)).start()
        elif command.verb == "abort":
            loop.call_soon_threadsafe(calls.pop(command.id).task.cancel)
        elif command.id in calls:
            calls.pop(command.id).ending.set_result(command)
        else:
            with command.reporting_errors():
                if command.verb == "open":
                    table.close()
                    decorated.cache_clear()
                    values_state_ttl = "ttl_from" in command.options
                    table = open_table(command.options)
                command.report("ok" if command.verb == "open" else execute(table, command))
    os._exit(0)  # After a failed scenario, other threads may still be waiting.


if __name__ == "__main__":
    main()
