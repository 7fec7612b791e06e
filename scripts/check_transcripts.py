#!/usr/bin/env python3
"""Replays the manual's terminal transcripts, and compares their output.

    scripts/check_transcripts.py [--lib-dir DIR] [--installed] [PAGE...]

The `console` blocks of a page run in one shell, on a terminal, in an empty directory.

- The comment `<!-- new shell -->` stops the servers. The blocks after it get a new shell and an empty directory.
- `$ COMMAND` is followed by its output. `NAME$ COMMAND` runs on a simulated machine with its own home directory.
- A command that ends in `&` is a server. Its log is not compared, and the shell waits until its ports accept.
- A block whose first line is a comment such as `# shop.py` is saved under that name. If the name begins with
  `examples/`, the block is an excerpt instead, and its lines must occur in that file in the same order.
- Ports, `CLONE`, `cargo run --example` and the URL postgres://USER:PASSWORD@HOST/DATABASE are replaced by real ones.
- Times, process IDs, spacing and routine HTTP headers are ignored. Random IDs may differ, but must repeat where the
  page repeats them.
- Pages that use the library in `$HOME/.local` are slow to prepare, so they run only with --installed.

DIR (target/debug) must contain libonceflight.so, the program onceflight, and the Rust examples.
"""

from __future__ import annotations

import argparse
import difflib
import os
import pty
import re
import select
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parent.parent
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
PAGES = [*sorted((ROOT / "docs").rglob("*.md")), *sorted((ROOT / "examples").glob("*/README.md"))]
TIMEOUT = 300  # A page that hangs must fail the check instead of blocking it.

# The requests on these pages must arrive while the backend sleeps. A loaded machine can delay one of them, so these
# pages are repeated if their output differs.
PAGES_THAT_SLEEP = {ROOT / "docs/proxy/guide.md"}
ATTEMPTS = 5

# Each of these pages uses the files and the shell of an earlier page, whose transcript therefore runs first.
EARLIER_PAGES = {ROOT / "docs/payments/checkout.md": ROOT / "docs/payments/guide.md"}

# ffi-tests/clients/run.py runs these files of the manual, because each needs its own packages and a mock API.
CLIENT_FILES = {"openai_client.py", "anthropic_client.py", "stripe_client.py"}
# ffi-tests/python/test_recipes_*.py run these files, because each needs a broker.
BROKER_FILES = {"celery_tasks.py", "celery_exports.py", "nats_consumer.py"}

NEW_SHELL = "<!-- new shell -->"
BLOCK = re.compile(r"^```([^\n]*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
FILE_NAME = re.compile(r"(?:#|//|/\*) (\w[\w/-]*\.\w+)(?: \*/)?\n")
COMMAND = re.compile(r"^(\w*)\$ ((?:.*\\\n)*.*)\n", re.MULTILINE)
PORT = re.compile(r"(?:(?<=127\.0\.0\.1:)|(?<=--port ))\d+")
CARGO_RUN = re.compile(r"cargo run --example (\w+)(?: --features \S+)?(?: --(?= ))?")
PEER = re.compile(r"--peer \S+")
POSTGRES = "postgres://USER:PASSWORD@HOST/DATABASE"

SEPARATOR = "\x1e"
TERMINAL_STYLE = re.compile(r"\x1b\[[\d;]*m|\x1b\]8;;.*?\x1b\\")
ROUTINE_HEADER = re.compile(r"(?i)(?:date|server|connection|content-length|transfer-encoding|vary):")
VOLATILE = re.compile(r"\d{4}-\d\d-\d\d[T ][\d:.]+(?:Z|\+00:00)?|\b\d+\.\d+s\b|(?<=process )\d+")
RANDOM_ID = re.compile(r"\b(?:[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}|R-[0-9a-f]{8}|[0-9A-Z]{4}-[0-9A-Z]{4})\b")

PRELUDE = """
await_port() {
    until (: <"/dev/tcp/${1/://}") 2>/dev/null; do
        kill -0 $! || exit
        sleep 0.05
    done
}
"""


class File(NamedTuple):
    name: str
    text: str


class Command(NamedTuple):
    machine: str
    text: str
    output: str


def text_of(page: Path) -> str:
    earlier_page = EARLIER_PAGES.get(page.resolve())
    earlier_text = text_of(earlier_page) if earlier_page else ""
    return earlier_text + page.read_text(encoding="utf-8")


def steps_of(markdown: str) -> Iterator[File | Command]:
    for language, text in BLOCK.findall(markdown):
        if language == "console":
            parts = COMMAND.split(text)[1:]
            yield from map(Command, parts[0::3], parts[1::3], parts[2::3])
        elif (name := FILE_NAME.match(text)) and name[1] not in CLIENT_FILES | BROKER_FILES:
            yield File(name[1], text[name.end() :])


def excerpt_fault(excerpt: File) -> str | None:
    source = map(str.strip, (ROOT / excerpt.name).read_text(encoding="utf-8").splitlines())
    for line in map(str.strip, excerpt.text.splitlines()):
        if line not in ("", "...") and line not in source:  # The search consumes `source`, which enforces the order.
            return f"{excerpt.name} lacks this line, or has it elsewhere: {line}"
    return None


@contextmanager
def reserved_port() -> Iterator[str]:
    """The kernel assigns a bound port to nobody else, yet a server with SO_REUSEADDR can still listen on it."""
    with socket.socket() as reservation:
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reservation.bind(("127.0.0.1", 0))
        yield str(reservation.getsockname()[1])


@contextmanager
def private_postgres() -> Iterator[str]:
    servers = ROOT / "scripts" / "servers.sh"
    exports = subprocess.run([servers, "start", "postgres"], check=True, stdout=subprocess.PIPE, text=True).stdout
    variables = dict(word.split("=", 1) for word in shlex.split(exports) if "=" in word)
    try:
        yield variables["ONCEFLIGHT_TEST_POSTGRES"]
    finally:
        subprocess.run([servers, "stop", variables["ONCEFLIGHT_TEST_SERVERS"]], check=True)


def shell_code(step: File | Command) -> str:
    if isinstance(step, File):
        return f"printf %s {shlex.quote(step.text)} >{step.name}"
    if step.text.endswith("&"):
        # The redirection comes first, so that one in the command overrides it.
        lines = [f">>$WORK/servers.log 2>&1 {step.text}"]
        # A later command may start the server's peers, so their ports are not awaited.
        lines += [f"await_port 127.0.0.1:{port}" for port in PORT.findall(PEER.sub("", step.text))]
    elif step.machine:
        lines = [f"(export HOME=$WORK/{step.machine} MACHINE={step.machine}; mkdir -p ~; cd; {step.text}\n)"]
    else:
        lines = [step.text]
    return "\n".join([*lines, f"printf '{SEPARATOR}'"])


def environment_in(work: Path, lib_dir: Path) -> dict[str, str]:
    """Prepares the directory. The caller's variables are not passed on, because they may name a store or a proxy."""
    for example in ("checkout", "django_shop", "flask_site", "fastapi_orders", "node"):
        unwanted = shutil.ignore_patterns("*.db", "*.sqlite3", "charges.txt")
        shutil.copytree(ROOT / "examples" / example, work / "clone" / "examples" / example, ignore=unwanted)
    (work / "bin").mkdir()
    (work / "bin" / "hostname").write_text('#!/bin/sh\necho "$MACHINE"\n', encoding="utf-8")
    (work / "bin" / "hostname").chmod(0o755)
    return {
        "WORK": str(work),
        "HOME": str(work),
        "LANG": "C.UTF-8",
        "PATH": os.pathsep.join(map(str, [work / "bin", lib_dir, TARGET / "tools" / "bin", os.environ["PATH"]])),
        "PYTHONPATH": str(ROOT / "python"),
        "ONCEFLIGHT_LIBRARY": str(lib_dir / "libonceflight.so"),
        "NPM_CONFIG_USERCONFIG": str(Path.home() / ".npmrc"),
        **{name: value for name, value in os.environ.items() if name.upper().startswith("NPM_CONFIG_")},
    }


def run_on_terminal(script: str, work: Path, environment: dict[str, str]) -> str:
    """Returns what the script printed before it ended or timed out, and kills the servers that it started."""
    reader, terminal = pty.openpty()
    shell = subprocess.Popen(
        ["bash", "-c", script],
        cwd=work,
        env=environment,
        stdin=subprocess.DEVNULL,
        stdout=terminal,
        stderr=terminal,
        start_new_session=True,
    )
    os.close(terminal)
    printed, deadline = b"", time.monotonic() + TIMEOUT
    try:
        with suppress(OSError):  # Linux reports the terminal's end as EIO.
            while select.select([reader], [], [], max(0, deadline - time.monotonic()))[0]:
                if not (chunk := os.read(reader, 65536)):
                    break
                printed += chunk
    finally:
        os.killpg(shell.pid, signal.SIGKILL)
        shell.wait()
        os.close(reader)
    return TERMINAL_STYLE.sub("", printed.decode(errors="replace"))


def comparable(commands: list[Command], outputs: list[str]) -> list[str]:
    ids: dict[str, int] = {}
    lines = []
    for command, output in zip(commands, outputs):
        for line in f"{command.machine}$ {command.text}\n{output}".splitlines():
            # Python 3.13 has adopted the newer reason phrase.
            line = line.replace("422 Unprocessable Entity", "422 Unprocessable Content")
            line = VOLATILE.sub("<ignored>", line)
            line = RANDOM_ID.sub(lambda found: f"<id {ids.setdefault(found[0], len(ids))}>", line)
            if line.strip() and not ROUTINE_HEADER.match(line):
                lines.append(" ".join(line.split()))
    return lines


def needs_installation(steps: Iterable[File | Command]) -> bool:
    return any(isinstance(step, Command) and "$HOME/.local/lib" in step.text for step in steps)


def transcript_fault(steps: list[File | Command], lib_dir: Path) -> str | None:
    commands = [step for step in steps if isinstance(step, Command)]
    if not commands:
        return f"no transcript runs {steps[0][0]}"
    script = "\n".join(map(shell_code, steps))
    with ExitStack() as stack:
        work = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        ports = {shown: stack.enter_context(reserved_port()) for shown in set(PORT.findall(script))}
        script = PORT.sub(lambda shown: ports[shown[0]], script).replace("CLONE", f"{work}/clone")
        script = CARGO_RUN.sub(rf"{lib_dir}/examples/\1", script)
        if any(POSTGRES in command.text for command in commands):
            script = script.replace(POSTGRES, stack.enter_context(private_postgres()))
        if needs_installation(steps):
            subprocess.run([ROOT / "packaging" / "install.sh", work / ".local", lib_dir], check=True)
        printed = run_on_terminal(PRELUDE + script, work, environment_in(work, lib_dir))
        log = "".join(path.read_text(errors="replace") for path in work.glob("servers.log"))

    shown_ports = {real: shown for shown, real in ports.items()}
    printed = PORT.sub(lambda real: shown_ports.get(real[0], real[0]), printed)
    if machine := commands[0].machine:  # onceflight records the real host name for every simulated machine.
        printed = re.sub(rf"(?<!\S){re.escape(socket.gethostname())}\b", machine, printed)
    expected = comparable(commands, [command.output for command in commands])
    actual = comparable(commands, printed.split(SEPARATOR))
    if actual == expected:
        return None
    difference = difflib.unified_diff(expected, actual, "the page", "the terminal", lineterm="")
    return "\n".join([*difference, "The servers logged:", log])


def faults_of_shell(markdown: str, attempts: int, lib_dir: Path) -> list[str]:
    steps: list[File | Command] = []
    faults = []
    for step in steps_of(markdown):
        if isinstance(step, File) and step.name.startswith("examples/"):
            faults.append(excerpt_fault(step))
        else:
            steps.append(step)
    if steps:
        for _ in range(attempts):
            if (fault := transcript_fault(steps, lib_dir)) is None:
                break
        faults.append(fault)
    return [fault for fault in faults if fault]


def faults_of(page: Path, lib_dir: Path) -> list[str]:
    attempts = ATTEMPTS if page.resolve() in PAGES_THAT_SLEEP else 1
    shells = text_of(page).split(NEW_SHELL)
    return [f"{page}: {fault}" for shell in shells for fault in faults_of_shell(shell, attempts, lib_dir)]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--lib-dir", type=Path, default=TARGET / "debug", help="where the built programs are")
    parser.add_argument("--installed", action="store_true", help="also run the pages that need an installation")
    parser.add_argument("pages", nargs="*", type=Path, metavar="PAGE", help="all of them, if none is named")
    options = parser.parse_args()
    pages = [page for page in options.pages or PAGES if any(steps_of(text_of(page)))]
    pages = [page for page in pages if options.installed or not needs_installation(steps_of(text_of(page)))]
    continued = {EARLIER_PAGES.get(page.resolve()) for page in pages}
    pages = [page for page in pages if page.resolve() not in continued]
    with ThreadPoolExecutor(os.cpu_count()) as threads:
        results = list(threads.map(lambda page: faults_of(page, options.lib_dir.resolve()), pages))
    for faults in results:
        for fault in faults:
            print(fault)
    failed = sum(map(bool, results))
    print(f"{len(pages) - failed} passed, {failed} failed")
    return 0 if pages and not failed else 1


if __name__ == "__main__":
    sys.exit(main())
