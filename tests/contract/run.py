#!/usr/bin/env python3
"""Runs the scenarios of the contract on each adapter and store. README.md describes them."""

from __future__ import annotations

import argparse
import os
import re
import shlex
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from generate import generate
from player import Failed, Player, Target
from scenario import Scenario, load, parse

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent
# These belong to this checkout and to the release of previous.sh.
SONAMES = ["libonceflight.so.1", "libonceflight.so.0"]

# A scenario can need these capabilities, and also a language, an adapter, `memory` or `store`.
CAPABILITIES = {
    "rust-threads": {"background", "panic", "evict_by_popularity", "forget_if", "ttl_from"},
    "rust-async": {"background", "panic", "evict_by_popularity", "forget_if", "ttl_from", "abort"},
    "c": {"background", "panic", "evict_by_popularity", "forget_if"},
    "cpp": {"evict_by_popularity", "forget_if", "ttl_from"},
    "cpp-dispatcher": {"evict_by_popularity", "forget_if", "ttl_from"},
    "python-threads": {"background", "panic", "evict_by_popularity", "ttl_from", "renew"},
    "python-asyncio": {"background", "panic", "evict_by_popularity", "ttl_from", "renew", "abort"},
    "python-dedupe": {"background", "panic", "evict_by_popularity", "ttl_from", "renew"},
}
SERVERS = ["postgres", "mysql", "redis", "redis-cluster", "memcached"]

# The targets mostly wait for each other's replies and for TTLs, so several run at a time.
PARALLEL_TARGETS = 4

# The results of a scenario's steps, its failure, or None if the scenario does not apply to the target.
Outcome = list[str] | Failed | None


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--lib-dir", type=Path, default=ROOT / "target/debug", help="has the C library and examples/contract_adapter")
    add("--adapters", nargs="+", choices=CAPABILITIES, default=list(CAPABILITIES))
    add("--stores", nargs="+", choices=["memory", "sqlite", *SERVERS], default=["memory", "sqlite"])
    add("--command", type=shlex.split, help="starts a prebuilt adapter, whose kind --adapters names")
    add("--previous", type=Path, metavar="CHECKOUT", help="also runs the release that previous.sh has built there")
    add("--random", type=int, metavar="COUNT", help="runs random scenarios instead; ONCEFLIGHT_SEED is the first seed")
    add("-k", default="", metavar="TEXT", help="selects the scenarios whose file or name contains this text")
    arguments = parser.parse_args()
    if arguments.command and (len(arguments.adapters) != 1 or arguments.previous):
        parser.error("--command needs exactly one name after --adapters, and excludes --previous")
    return arguments


def main() -> int:
    arguments = parse_arguments()
    counts: Counter[str] = Counter()
    with tempfile.TemporaryDirectory() as scratch:
        targets = list(make_targets(arguments, ROOT, arguments.lib_dir.resolve(), scratch))
        if arguments.previous:
            checkout = arguments.previous.resolve()
            targets += make_targets(arguments, checkout, checkout / "target/debug", scratch)
        for verdict, message in (check_random if arguments.random else check_written)(arguments, targets, scratch):
            counts[verdict] += 1
            if verdict == "failed":
                print("FAILED", message.replace("\n", "\n    "), flush=True)
    print(f"{counts['passed']} passed, {counts['failed']} failed, {counts['not applicable']} not applicable")
    return 1 if counts["failed"] or not counts["passed"] else 0


def make_targets(arguments: argparse.Namespace, checkout: Path, libraries: Path, scratch: str) -> Iterator[Target]:
    release = "current" if checkout == ROOT else "previous"
    environment = {"PYTHONPATH": str(checkout / "python"), "ONCEFLIGHT_LIBRARY": str(libraries / "libonceflight.so")}
    for adapter in arguments.adapters:
        command = arguments.command or build(adapter, checkout, libraries, Path(scratch, release))
        for store in arguments.stores:
            tags = {release, adapter, adapter.partition("-")[0], "memory" if store == "memory" else "store"}
            tags |= CAPABILITIES[adapter]
            if "store" in tags and "python" not in tags:  # Rust's `ttl_from` and C++'s `Cached` work only in memory.
                tags.discard("ttl_from")
            name = f"{adapter} on {store}" + (" in the previous release" if release == "previous" else "")
            yield Target(name, command, {} if arguments.command else environment, url_of(store), tags)


def build(adapter: str, checkout: Path, libraries: Path, folder: Path) -> list[str]:
    """Returns the command that starts an adapter. The adapters for C and C++ are compiled into `folder` first."""
    language, _, mode = adapter.partition("-")
    if language == "rust":
        return [str(libraries / "examples/contract_adapter"), mode]
    if language == "python":
        return [sys.executable, str(HERE / "adapters/python.py"), mode]
    if not folder.exists():
        folder.mkdir()
        # The loader looks for the soname, which only an installation has as a file.
        for soname in SONAMES:
            (folder / soname).symlink_to(libraries / "libonceflight.so")
    compiler = ["cc", "-std=c11"] if language == "c" else ["c++", "-std=c++17"]
    source = HERE / f"adapters/{language}.{language}"
    flags = ["-Wall", "-Wextra", "-Werror", "-pthread", f"-I{checkout}/include", f"-Wl,-rpath,{folder}"]
    program = folder / language
    if not program.exists():  # Both adapters for C++ are one program.
        subprocess.run([*compiler, *flags, source, libraries / "libonceflight.so", "-o", program], check=True)
    return [str(program), mode] if mode else [str(program)]


def url_of(store: str) -> str:
    if store not in SERVERS:
        return {"memory": "memory:", "sqlite": "sqlite:contract.db"}[store]
    variable = "ONCEFLIGHT_TEST_" + store.upper().replace("-", "_")
    url = os.environ.get(variable) or sys.exit(f"{variable} is not set: use scripts/servers.sh run")
    return f"{url}?volatile=allow" if store == "memcached" else url


def play_all(scenarios: list[Scenario], targets: list[Target], scratch: str) -> Iterator[tuple[Outcome, ...]]:
    """Yields, for each scenario, its outcome on each target."""

    def play_on(target: Target) -> list[Outcome]:
        player = Player(target, tempfile.mkdtemp(dir=scratch))
        outcomes: list[Outcome] = []
        for scenario in scenarios:
            is_missing = "previous" in target.tags and "feature" in scenario.marks
            try:
                outcomes.append(player.play(scenario) if scenario.needs <= target.tags and not is_missing else None)
            except Failed as failure:
                outcomes.append(failure)
        player.stop()
        return outcomes

    with ThreadPoolExecutor(PARALLEL_TARGETS) as pool:
        return zip(*pool.map(play_on, targets))


def check_written(arguments: argparse.Namespace, targets: list[Target], scratch: str) -> Iterator[tuple[str, str]]:
    scenarios = [scenario for scenario in load(HERE / "scenarios") if arguments.k in scenario.name]
    known = {"memory", "store", "rust", "python", *CAPABILITIES}.union(*CAPABILITIES.values())
    for scenario, outcomes in zip(scenarios, play_all(scenarios, targets, scratch)):
        if unknown := scenario.needs - known:
            yield "failed", f"{scenario.name}\nno adapter has the capabilities {sorted(unknown)}"
        for mark, text in scenario.marks.items():
            if mark == "difference":
                if not re.fullmatch(r"docs/\S+\.md#\S+", text):
                    yield (
                        "failed",
                        f"{scenario.name}\na difference needs a link, such as docs/PAGE.md#HEADING",
                    )
            elif arguments.previous and text not in " ".join((ROOT / "CHANGELOG.md").read_text().split()):
                yield "failed", f"{scenario.name}\nCHANGELOG.md does not mention this {mark}: {text}"
        for target, outcome in zip(targets, outcomes):
            if outcome is None:
                yield "not applicable", ""
            elif not isinstance(outcome, Failed):
                yield "passed", ""
            elif "previous" in target.tags and "correction" in scenario.marks:
                print(f"corrected since {target.name}: {scenario.name}")
                yield "passed", ""
            else:
                yield "failed", f"{scenario.name}\n{target.name}, {outcome}"


def check_random(arguments: argparse.Namespace, targets: list[Target], scratch: str) -> Iterator[tuple[str, str]]:
    first_seed = int(os.environ.get("ONCEFLIGHT_SEED", "0"))
    for kind in ("memory", "store"):
        peers = [target for target in targets if kind in target.tags]
        texts = [generate(first_seed + index, kind == "memory") for index in range(arguments.random)]
        scenarios = parse("random", "\n".join(texts))
        for scenario, text, outcomes in zip(scenarios, texts, play_all(scenarios, peers, scratch)):
            disagreement = find_disagreement(scenario, peers, outcomes)
            yield ("failed", f"{text}\n{disagreement}") if disagreement else ("passed", "")


def find_disagreement(scenario: Scenario, targets: list[Target], outcomes: tuple[Outcome, ...]) -> str | None:
    """Describes the first step whose result is not the same on all targets."""
    for target, outcome in zip(targets, outcomes):
        if isinstance(outcome, Failed):
            return f"{target.name}, {outcome}"
    for number, (step, *results) in enumerate(zip(scenario.steps, *outcomes), 1):
        if len(set(results)) > 1:
            lines = [f"{target.name}: {result}" for target, result in zip(targets, results)]
            return "\n".join([f"The targets disagree at step {number}, `{step.text}`:", *lines])
    return None


if __name__ == "__main__":
    sys.exit(main())
