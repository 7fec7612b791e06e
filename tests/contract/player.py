"""Plays scenarios on adapter processes, and compares the replies with the expected results."""

from __future__ import annotations

import itertools
import os
import queue
import sqlite3
import subprocess
import tempfile
import threading
import time
import uuid
from collections import defaultdict, deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass

from scenario import CALLS, ENDINGS, Action, Scenario, Step

# A step fails if its event takes this many seconds. Only a failing scenario waits that long.
TIMEOUT = float(os.environ.get("ONCEFLIGHT_STEP_TIMEOUT", "60"))

# This value replaces the word `oversized`, and exceeds the `max_response_len` of every scenario that sets one.
OVERSIZED = "x" * 2000

# The prefix `overlap` keeps this many calls in progress.
OVERLAPPING_CALLS = 3


class Failed(Exception):
    """The adapter did not behave as the scenario says."""


@dataclass
class Target:
    """An adapter together with the store that it runs on."""

    name: str
    command: list[str]
    environment: dict[str, str]
    url: str
    tags: set[str]  # Its language, its kind of table and its capabilities.

    def supports_outages(self) -> bool:
        """An outage is a lock on the SQLite file. A prebuilt adapter, which has no `environment`, may run on a platform
        that does not see this lock.
        """
        return self.url.startswith("sqlite:") and bool(self.environment)


class Process:
    """A running adapter, and the events that it has reported."""

    def __init__(self, target: Target, folder: str) -> None:
        self.log = tempfile.TemporaryFile("w+", errors="replace")
        self._child = subprocess.Popen(
            target.command,
            cwd=folder,
            env={**os.environ, **target.environment},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=self.log,
            text=True,
            bufsize=1,
        )
        self._ids = itertools.count(1)
        self._lines: queue.Queue[str] = queue.Queue()
        self.events: dict[int, list[str]] = defaultdict(list)
        threading.Thread(target=self._read, daemon=True).start()

    def _read(self) -> None:
        for line in self._child.stdout:
            self._lines.put(line)
        self._lines.put("")

    def send(self, action: Action, id: int | None = None) -> int:
        id = id or next(self._ids)
        fields = [f"{name}={OVERSIZED if value == 'oversized' else value}" for name, value in action.fields.items()]
        with suppress(BrokenPipeError):  # `receive` reports that the adapter has exited.
            self._child.stdin.write(" ".join([str(id), action.verb, *fields]) + "\n")
        return id

    def receive(self, id: int, accepts: Callable[[str], bool] = lambda event: True) -> str:
        """Waits for an event of the command `id`, and removes it from `events`."""
        while (event := next(filter(accepts, self.events[id]), None)) is None:
            try:
                line = self._lines.get(timeout=TIMEOUT)
            except queue.Empty:
                raise Failed("nothing happened") from None
            if not line:
                raise Failed(f"the adapter exited with status {self._child.wait()}")
            sender, text = line.strip().split(" ", 1)
            self.events[int(sender)].append(normalize(text))
        self.events[id].remove(event)
        return event

    def ask(self, action: Action) -> str:
        return self.receive(self.send(action))

    def stats(self) -> tuple[int, int]:
        """Returns the numbers of keys in flight and of waiting callers."""
        in_flight, waiting = self.ask(Action("stats", {})).split()
        return int(in_flight), int(waiting)

    def stop(self) -> None:
        with suppress(BrokenPipeError):
            self._child.stdin.close()
        try:
            self._child.wait(TIMEOUT)
        except subprocess.TimeoutExpired:
            self._child.kill()
            self._child.wait()


def normalize(event: str) -> str:
    """Gives each error the name that docs/library/troubleshooting.md uses, and abbreviates the oversized value."""
    if event.startswith("error ONCEFLIGHT_E_"):
        return "error " + event.removeprefix("error ONCEFLIGHT_E_").title().replace("_", "")
    names = {"error InvalidArgument": "error Invalid", "error StoreFailed": "error Store", OVERSIZED: "oversized"}
    return names.get(event, event)


def starts_work(event: str) -> bool:
    return event == "works" or event.startswith("attempt ")


def poll(is_done: Callable[[], object], failure: str) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not is_done():
        if time.monotonic() > deadline:
            raise Failed(failure)
        time.sleep(0.001)


@dataclass
class Call:
    process: Process
    id: int
    key: str
    is_background: bool
    is_working: bool = False
    has_returned: bool = False


class Player:
    """Plays one scenario after another on a target. The scenarios share its processes until one of them fails."""

    def __init__(self, target: Target, folder: str) -> None:
        self._target = target
        self._folder = folder
        self._processes: dict[bool, Process] = {}  # The key says whether this is the process for `elsewhere`.
        self._writer: sqlite3.Connection | None = None  # This connection holds the write lock during an outage.

    def play(self, scenario: Scenario) -> list[str] | None:
        """Returns the result of each step, or raises Failed. Returns None if the target cannot play the scenario."""
        if any(step.action.verb == "outage" for step in scenario.steps) and not self._target.supports_outages():
            return None
        self._calls: dict[str, Call] = {}
        self._executions = 0
        self._fences: dict[str, list[int]] = defaultdict(list)  # The fences of each key, in the order of its leaders.
        self._prefix = uuid.uuid4().hex  # Scenarios share a store, so each has its own keys.
        results: list[str] = []
        try:
            for is_elsewhere in {step.is_elsewhere for step in scenario.steps}:
                self._open(is_elsewhere, scenario)
            for step in scenario.steps:
                expected = step.expected_on(self._target.tags)
                take = {"repeat": self._repeat, "overlap": self._overlap, None: self._take}[step.manner]
                results.append(take(step, expected))
                if expected not in (None, results[-1]):
                    raise Failed(f"expected `{expected}`, but got `{results.pop()}`")
            if unfinished := list(self._unfinished()):
                raise Failed(", ".join(unfinished))
        except Failed as failure:
            places = [f"step {number}, `{step.text}`" for number, step in enumerate(scenario.steps, 1)] + ["the end"]
            raise Failed(f"at {places[len(results)]}: {failure}\n{self.stop()}".strip()) from None
        return results

    def stop(self) -> str:
        """Stops the processes, and returns the end of their standard error."""
        self._end_outage()
        logs = ""
        while self._processes:
            _, process = self._processes.popitem()
            process.stop()
            with process.log:
                process.log.seek(0)
                logs += "".join(process.log.readlines()[-5:])
        return logs

    def _open(self, is_elsewhere: bool, scenario: Scenario) -> None:
        if is_elsewhere not in self._processes:
            self._processes[is_elsewhere] = Process(self._target, self._folder)
        reply = self._processes[is_elsewhere].ask(Action("open", {"url": self._target.url, **scenario.options}))
        if reply != "ok":
            raise Failed(f"opening the table gave `{reply}`")

    def _start_outage(self) -> None:
        path = os.path.join(self._folder, self._target.url.removeprefix("sqlite:"))
        self._writer = sqlite3.connect(path, timeout=TIMEOUT, isolation_level=None)
        self._writer.execute("BEGIN IMMEDIATE")

    def _end_outage(self) -> None:
        if self._writer is not None:
            self._writer.close()
            self._writer = None

    def _repeat(self, step: Step, expected: str) -> str:
        def succeeds_without_work() -> bool:
            executions = self._executions
            return self._take(step, expected) == expected and self._executions == executions

        poll(succeeds_without_work, "no call got this result without doing the work")
        return expected

    def _overlap(self, step: Step, expected: str) -> str:
        """Replaces each call that times out with a new one, until a call has another result. The calls start at
        different times, so that the key always has a follower.
        """
        interval = int(step.action.fields["timeout"]) / 1000 / OVERLAPPING_CALLS
        calls: deque[Call] = deque()
        results: set[str] = set()

        def finish_oldest() -> None:
            if (result := self._result(calls.popleft(), step, None)) != "error Timeout":
                results.add(result)

        def has_other_result() -> bool:
            while len(calls) < OVERLAPPING_CALLS:
                calls.append(self._send_call(step))
                time.sleep(interval)
            finish_oldest()
            return bool(results)

        poll(has_other_result, "every call timed out")
        while calls:
            finish_oldest()
        return " and ".join(sorted(results))

    def _take(self, step: Step, expected: str | None) -> str:
        verb = step.action.verb
        if verb == "sleep":
            time.sleep(int(step.action.fields["time"]) / 1000)
            return ""
        if verb == "outage":
            self._start_outage()
            return ""
        if verb == "recovery":
            self._end_outage()
            return ""
        if verb == "executions":
            return str(self._executions)
        if verb == "fences":
            unordered = [fences for fences in self._fences.values() if fences != sorted(set(fences))]
            return str(unordered) if unordered else "increasing"
        if verb in CALLS:
            return self._start(step, expected)
        if verb in ENDINGS:
            return self._end(self._calls[step.caller], step.action)
        if verb == "abort":
            return self._abort(self._calls[step.caller], step.action)
        if step.caller:
            return self._next_event(self._calls[step.caller], expected)
        return self._processes[step.is_elsewhere].ask(self._command(step.action))

    def _command(self, action: Action) -> Action:
        """Adds what the scenario leaves open: the store, and the prefix of the key."""
        fields = dict(action.fields)
        if "key" in fields:
            fields["key"] = f"{self._prefix}:{fields['key']}"
        if action.verb == "open":
            fields["url"] = self._target.url
        return Action(action.verb, fields)

    def _send_call(self, step: Step) -> Call:
        process = self._processes[step.is_elsewhere]
        fields = step.action.fields
        call = Call(process, process.send(self._command(step.action)), fields["key"], "background" in fields)
        self._calls[step.caller or f"call {len(self._calls) + 1}"] = call
        return call

    def _start(self, step: Step, expected: str | None) -> str:
        process = self._processes[step.is_elsewhere]
        waiting = process.stats()[1] if expected == "waits" else 0
        call = self._send_call(step)
        if step.caller and expected is None:
            return ""
        if expected == "waits":
            poll(lambda: process.stats()[1] > waiting or process.events[call.id], "the caller does not wait")
            if not process.events[call.id]:
                return "waits"
        return self._result(call, step, expected)

    def _result(self, call: Call, step: Step, expected: str | None) -> str:
        """Waits for the call's first event, and ends its work if the step says how."""
        event = self._next_event(call, expected)
        return self._end(call, step.ending) if step.ending and call.is_working else event

    def _next_event(self, call: Call, expected: str | None) -> str:
        # A background refresh may start before or after its caller returns, so the expectation selects the event.
        def accepts(event: str) -> bool:
            return not call.is_background or expected is None or starts_work(event) == starts_work(expected)

        event, _, fence = call.process.receive(call.id, accepts).partition(" fence ")
        if fence:
            self._fences[call.key].append(int(fence))
        if starts_work(event):
            call.is_working = True
            self._executions += 1
        else:
            call.has_returned = True
        return event

    def _end(self, call: Call, ending: Action) -> str:
        call.is_working = False
        if not call.has_returned:
            call.process.send(ending, call.id)
            return self._next_event(call, None)
        # This work has outlived its caller, so only the table's statistics show when it has been settled. They no
        # longer count work whose leader has been replaced.
        in_flight = call.process.stats()[0]
        call.process.send(ending, call.id)
        poll(lambda: not in_flight or call.process.stats()[0] < in_flight, "the work is still in flight")
        return ""

    def _abort(self, call: Call, action: Action) -> str:
        call.is_working = False
        call.process.send(action, call.id)
        return self._next_event(call, None)

    def _unfinished(self) -> Iterator[str]:
        for name, call in self._calls.items():
            if call.is_working or not call.has_returned:
                yield f"{name} has not finished"
            for event in call.process.events[call.id]:
                yield f"{name} also reported `{event}`"
