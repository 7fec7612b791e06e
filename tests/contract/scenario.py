"""Parses scenario files. README.md describes their format."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from pathlib import Path

# These tables map each verb to the names of its positional arguments.
CALLS = {"run": ["key"], "begin": ["key"], "renew": ["key"]}
ENDINGS = {"return": ["value"], "fail": ["value"], "panic": [], "cancel": [], "abandon": [], "decline": []}
VERBS = {
    **CALLS,
    **ENDINGS,
    **dict.fromkeys(["get", "forget", "evict"], ["key"]),
    **dict.fromkeys(["insert", "forget_if"], ["key", "value"]),
    **dict.fromkeys(["open", "clear", "close", "abort", "executions", "fences", "outage", "recovery", ""], []),
    "sleep": ["time"],
}

# An adapter ignores a field that it does not know, so the parser rejects misspelled names.
DURATIONS = {"ttl", "stale_for", "renew_before", "timeout", "lease", "max_lead", "store_timeout", "time"}
FIELDS = DURATIONS | {
    *("key", "value", "fingerprint", "recover", "background", "at_most_once", "heartbeat", "fail_all"),
    *("max_in_flight", "max_waiters", "max_completed", "max_response_len", "retain_all_but"),
    *("evict_by_popularity", "ttl_from", "idle_runtime"),
}
MILLISECONDS = {"ms": 1, "s": 1000, "h": 3_600_000}

STEP = re.compile(
    r"(?P<elsewhere>elsewhere )?(?:(?P<manner>repeat|overlap) )?"
    r"(?P<caller>[A-Z]\b)? ?(?P<action>.*?) ?(?:-> (?P<expected>.+))?"
)


@dataclass
class Action:
    verb: str
    fields: dict[str, str]  # Durations are in milliseconds.


@dataclass
class Step:
    text: str
    is_elsewhere: bool
    manner: str | None  # This is `repeat` or `overlap` for a step that makes many calls.
    caller: str | None
    action: Action
    ending: Action | None  # The driver ends the call's work with this action as soon as the work starts.
    expected: str | None
    exceptions: list[tuple[set[str], str]] = field(default_factory=list)

    def expected_on(self, tags: set[str]) -> str | None:
        return next((result for needed, result in self.exceptions if needed <= tags), self.expected)


@dataclass
class Scenario:
    name: str
    options: dict[str, str] = field(default_factory=dict)
    needs: set[str] = field(default_factory=set)
    marks: dict[str, str] = field(default_factory=dict)  # The texts after `difference`, `correction` and `feature`.
    steps: list[Step] = field(default_factory=list)


def load(folder: Path) -> list[Scenario]:
    return [scenario for path in sorted(folder.glob("*.txt")) for scenario in parse(path.stem, path.read_text())]


def parse(source: str, text: str) -> list[Scenario]:
    scenarios: list[Scenario] = []
    for number, raw_line in enumerate(text.splitlines(), 1):
        # Within a word, such as a link to a heading, `#` starts no comment.
        line = " ".join(re.sub(r"(^|\s)#.*", "", raw_line).split())
        try:
            if line.startswith("scenario "):
                scenarios.append(Scenario(f"{source}: {line.removeprefix('scenario ')}"))
            elif line:
                _add_line(scenarios[-1], line)
        except (ValueError, LookupError) as error:
            raise SystemExit(f"{source}, line {number}: cannot parse `{line}`: {error}") from error
    return scenarios


def _add_line(scenario: Scenario, line: str) -> None:
    keyword, _, rest = line.partition(" ")
    if keyword == "table":
        scenario.options = _fields([], rest.split())
    elif keyword == "needs":
        scenario.needs = set(rest.split())
    elif keyword in ("difference", "correction", "feature"):
        scenario.marks[keyword] = rest
    elif keyword == "except":
        if "difference" not in scenario.marks:
            raise ValueError("a scenario with `except` must name its `difference`")
        targets, result = rest.split(" -> ")
        scenario.steps[-1].exceptions += [(set(target.split()), result) for target in targets.split(",")]
    else:
        scenario.steps.append(_step(line))


def _step(line: str) -> Step:
    match = STEP.fullmatch(line)
    assert match is not None, "every part of the pattern is optional"
    action, _, ending = match["action"].partition(" then ")
    return Step(
        text=line,
        is_elsewhere=match["elsewhere"] is not None,
        manner=match["manner"],
        caller=match["caller"],
        action=_action(action),
        ending=_action(ending) if ending else None,
        expected=match["expected"],
    )


def _action(text: str) -> Action:
    verb, *words = text.split(" ")
    return Action(verb, _fields(VERBS[verb], words))


def _fields(positional: list[str], words: list[str]) -> dict[str, str]:
    fields = {name: words[index] for index, name in enumerate(positional)}
    for word in words[len(positional) :]:
        name, _, value = word.partition("=")
        if name not in FIELDS:
            raise ValueError(f"there is no option {name}")
        fields[name] = value or "1"
    return {name: _milliseconds(value) if name in DURATIONS else value for name, value in fields.items()}


def _milliseconds(duration: str) -> str:
    if duration == "0":
        return duration
    number = duration.rstrip("msh")
    return str(int(number) * MILLISECONDS[duration.removeprefix(number)])
