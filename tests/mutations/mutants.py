"""Applies mutations to a copy of the source in target/mutations, and builds it.

Most mutations share one build. Each function that they change gets one body per mutation, and ONCEFLIGHT_MUTATION
selects the body at run time. A mutation that changes anything outside function bodies needs its own build.

A mutation of the Python package leaves the shared build unchanged. Its test runs in a private copy of the source.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from selection import SUITES, Mutation, git

ROOT = Path(__file__).resolve().parent.parent.parent
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
COPY = TARGET / "mutations/source"
TOOLS = TARGET / "tools/bin"
Changes = dict[Mutation, dict[str, str]]  # The new contents of the files that each mutation changes.


class MutationError(Exception):
    """A mutation test has failed. The arguments are the reason and the relevant output."""


class CompileError(MutationError):
    """The mutated source doesn't compile. A third argument names the mutations that contain the errors."""


# This Perl program fails unless every substitution changes the text.
PERL = r"""
    $_ = do { local $/; <STDIN> };
    for my $one (split m{/[a-z]*\K; (?=s/)}, shift) {
        my $before = $_;
        eval $one;
        die $@ if $@;
        exit 1 if $before eq $_;
    }
    print;
"""


MACRO = "sql_text!(statement)"


def patch(mutation: Mutation) -> dict[str, str]:
    files: dict[str, str] = {}
    for file, perl in mutation.patches:
        text = (ROOT / file).read_text()
        done = subprocess.run(["perl", "-e", PERL, perl], input=text, capture_output=True, text=True, check=False)
        if done.returncode:
            raise MutationError(f"a part of this patch no longer applies to {file}", perl)
        files[file] = done.stdout
        if file.endswith(".py"):
            check_python(done.stdout)
    # A mutated SQL or Lua file is saved under a new name, and the Rust function that includes it is mutated instead.
    for file in [file for file in files if not file.endswith((".rs", ".py"))]:
        files[f"{file}.{mutation.name}"] = files.pop(file)
        included = False
        for source in (ROOT / "src").rglob("*.rs"):
            name, path = os.path.relpath(ROOT / file, source.parent), str(source.relative_to(ROOT))
            text = files.get(path) or source.read_text()
            mutated = f'include_str!("{name}.{mutation.name}")'
            changed = text.replace(f'include_str!("{name}")', mutated)
            # The macro includes the statements in its caller's sql folder. The other files there are fragments.
            if name == f"sql/{Path(file).name}" and f'"{name}"' in (ROOT / "src/store/sql/mod.rs").read_text():
                statement = f"crate::store::sql::SqlStatement::{Path(file).stem.capitalize()}"
                chosen = f"if statement == {statement} {{ {mutated} }} else {{ {MACRO} }}"
                changed = changed.replace(MACRO, chosen)
            if changed != text:
                files[path] = changed
                included = True
        if not included:
            raise MutationError(f"no source includes {file}", "")
    return files


def check_python(text: str) -> None:
    """Rejects syntax errors and undefined names, which a web framework could hide behind a status of 500."""
    command = [str(TOOLS / "ruff"), "check", "--isolated", "--select=F821", "-"]
    done = subprocess.run(command, input=text, capture_output=True, text=True, check=False)
    if done.returncode:
        raise MutationError("the mutated module has a syntax error or an undefined name", done.stdout + done.stderr)


# As rustfmt writes a function, the line that ends the body has the indentation of the first line.
HEAD = r"fn (?:[^;{]|; \w+\])*\{\n"
FUNCTION = re.compile(rf"(?ms)^( *)(?:pub(?:\([^)]*\))? )?(?:const )?{HEAD}(.*?)^\1\}}$")
CHOSEN = """{ static ACTIVE: std::sync::LazyLock<bool> = std::sync::LazyLock::new(||
    std::env::var("ONCEFLIGHT_MUTATION").is_ok_and(|name| name == "%s")); *ACTIVE }"""


def split(text: str) -> list[str]:
    """Splits a file so that the parts at odd indexes are function bodies."""
    parts, end = [], 0
    for function in FUNCTION.finditer(text):
        parts += [text[end : function.start(2)], function[2]]
        end = function.end(2)
    return [*parts, text[end:]]


def join(changes: Changes) -> tuple[dict[str, str], Changes]:
    """Merges the mutations that change only function bodies. Returns the merged files and those mutations."""
    files: dict[str, str] = {}
    joined: Changes = {}
    together: dict[str, list[str]] = {}
    for mutation, patched in changes.items():
        changed = {file: text for file, text in patched.items() if not file.endswith(".py")}
        original = {file: split((ROOT / file).read_text()) for file in changed if (ROOT / file).exists()}
        mutated = {file: split(changed[file]) for file in original}
        if any(mutated[file][::2] != parts[::2] for file, parts in original.items()):
            continue
        joined[mutation] = changed
        files |= changed
        for file, parts in original.items():
            choice = together.setdefault(file, list(parts))
            for place, body in enumerate(mutated[file]):
                if body != parts[place]:
                    choice[place] = f"if {CHOSEN % mutation.name} {{\n{body}}} else {{\n{choice[place]}}}\n"
                    # A const fn can't read the environment.
                    choice[place - 1] = re.sub(rf"const ({HEAD})$", r"\1", choice[place - 1])
    return files | {file: "".join(parts) for file, parts in together.items()}, joined


def write(files: dict[str, str], copy: Path = COPY) -> None:
    """Updates the copy to the source plus these files. Unchanged files aren't rewritten, which avoids a rebuild."""
    sources = git(ROOT, "ls-files", "--cached", "--others", "--exclude-standard")
    wanted = {copy / file: (ROOT / file).read_bytes() for file in sources if (ROOT / file).is_file()}
    wanted |= {copy / file: text.encode() for file, text in files.items()}
    for path in copy.rglob("*"):
        if path.is_file() and path not in wanted:
            path.unlink()
    for path, content in wanted.items():
        if not path.exists() or path.read_bytes() != content:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(content)
    # The tests run the copy's scripts, for example to start a server.
    for file in sources:
        if (ROOT / file).is_file():
            shutil.copymode(ROOT / file, copy / file)


@contextmanager
def working_directory(files: dict[str, str]) -> Iterator[Path]:
    """Yields the copy in which to test a mutation of these files.

    The Python tests and their subprocesses import the package of their own tree, so the tests are copied too.
    """
    if not any(file.endswith(".py") for file in files):
        yield COPY
        return
    with tempfile.TemporaryDirectory(dir=COPY.parent) as directory:
        write(files, Path(directory))
        yield Path(directory)


def build(mutation: Mutation) -> str:
    """Builds the copy, and returns the path of the test program or of the library under test."""
    suite = SUITES[mutation.suite]
    command = ["cargo", *suite.build.split(), mutation.target, "--locked", "--message-format=json"]
    # The normal build directory supplies the dependencies. Distinct profile settings keep the mutated artifacts apart.
    for package in suite.packages:
        command += [f"--config=profile.dev.package.{package}.{it}" for it in ("debug=false", "codegen-units=255")]
    place = COPY / suite.workspace
    shared = ROOT / suite.workspace / "target" if suite.workspace else TARGET
    environment = os.environ | {"CARGO_BUILD_BUILD_DIR": str(shared), "CARGO_TARGET_DIR": str(TARGET / "mutations")}
    done = subprocess.run(command, cwd=place, env=environment, capture_output=True, text=True, check=False)
    messages = [json.loads(line) for line in done.stdout.splitlines() if line.startswith("{")]
    if done.returncode == 0:
        programs = {it["target"]["name"]: str(it["executable"]) for it in messages if it.get("executable")}
        libraries = [file for it in messages for file in it.get("filenames", []) if file.endswith("/libonceflight.so")]
        return programs.get(mutation.target) or libraries[-1]
    errors = [it["message"] for it in messages if it.get("message", {}).get("level") == "error"]
    names = set()
    for span in (span for error in errors for span in error["spans"]):
        lines = (place / span["file_name"]).read_text().splitlines()[: span["line_start"]]
        names |= set(re.findall(r'\|name\| name == "(.*?)"', "\n".join(lines))[-1:])
    output = "".join(error["rendered"] for error in errors) or done.stderr
    raise CompileError("the mutated library doesn't compile", output, names)


def build_alone(mutation: Mutation, files: dict[str, str]) -> str:
    write(files)
    return build(mutation)


def build_together(changes: Changes) -> dict[Mutation, str]:
    """Builds all mutations that can share a build, and returns the program for each."""
    while True:
        files, changes = join(changes)
        write(files)
        # The library and the command have the same target name, so the cargo command is part of the key.
        keys = {mutation: (SUITES[mutation.suite].build, mutation.target) for mutation in changes}
        programs: dict[tuple[str, str], str] = {}
        try:
            for mutation, key in keys.items():
                programs[key] = programs.get(key) or build(mutation)
            return {mutation: programs[key] for mutation, key in keys.items()}
        except CompileError as error:
            _, output, names = error.args
            if not names:
                sys.exit(output)
            changes = {mutation: files for mutation, files in changes.items() if mutation.name not in names}
