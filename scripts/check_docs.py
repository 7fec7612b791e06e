#!/usr/bin/env python3
"""Checks the manual: its examples print what it says, and its links and the paths in source comments exist.

    scripts/check_docs.py [--lib-dir DIR | --links] [PAGE...]

Every C, C++ and Python block is an example, and the code block after it, with the language `output`, has what it must
print. A Rust block is an example if such a block follows it; src/lib.rs runs the others as documentation tests.

A Rust example can use only onceflight and the crates that its page names, in `cargo add` commands or in a
`[dependencies]` block. scripts/check_dependencies.py also checks their features.

scripts/check_transcripts.py runs the `console` blocks, and the files that they use: blocks whose first line is a
comment with only a file name, such as `# shop.py`.

Comments, messages and tests cite the manual as docs/PAGE.md or docs/PAGE.md#HEADING. Each such page and heading must
exist.

The manual must stay short: the limits are below, in words as `wc -w` counts them. CONTRIBUTING.md says where a rare
case belongs instead.

DIR (target/release) must contain libonceflight.so and libonceflight.rlib. --links needs no build.
"""

from __future__ import annotations

import argparse
import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import cache
from itertools import zip_longest
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parent.parent
PAGES = [
    *(ROOT / name for name in ("README.md", "CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md")),
    ROOT / "python" / "README.md",
    *sorted((ROOT / "examples").rglob("README.md")),
    *sorted((ROOT / "docs").rglob("*.md")),
]
SUMMARY = ROOT / "docs" / "SUMMARY.md"
GENERATED_PAGE = ROOT / "docs" / "commands.md"  # build_site.py adds this page to the site.
PYTHON = ROOT / "target" / "tools" / "bin" / "python"  # has the libraries that examples import

BLOCK = re.compile(r"^```([^\n]*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
CODE = re.compile(f"{BLOCK.pattern}|`[^`\n]*`", BLOCK.flags)
LINK = re.compile(r'\]\(([^)\s]+)(?: "[^"]*")?\)')
PATH = re.compile(r"\b(?:src|tests|ffi-tests|docs|examples|python/onceflight)/[\w./-]+\.(?:rs|py|md|sh|sql|lua|txt)\b")
# A slash before the path would make it a part of a URL. Capitals mark a placeholder, such as docs/PAGE.md.
CITATION = re.compile(r"(?<![\w/])(?P<page>docs/[a-z/-]+\.md)(?:#(?P<heading>[\w-]+))?")
FILE_NAME = re.compile(r"(?://|#|/\*) (\w[\w/-]*\.\w+)(?: \*/)?\n")
# The command is either a line of a code block, or inline code, which may be wrapped.
CARGO_ADD = re.compile(r"^cargo add .*|(?<=`)cargo\s+add\s[^`]*", re.MULTILINE)
CRATE_NAME = re.compile(r"^(?:cargo add )?([\w-]+)", re.MULTILINE)
HEADING = re.compile(r"^#+ (.*)$", re.MULTILINE)

WARNINGS = ["-Wall", "-Wextra", "-Wpedantic", "-Werror"]
COMPILERS = {"c": ["gcc", "-std=c11", *WARNINGS], "cpp": ["g++", "-std=c++17", *WARNINGS]}
ALWAYS_RUN = {"c", "cpp", "python"}
ATTEMPTS = 5  # Examples sleep to stand for slow work, so a loaded machine can change the order of their threads.
TIMEOUT = 300  # seconds; an example that deadlocks must fail the check instead of blocking it

MAX_PAGE_WORDS = 2_200
MAX_MANUAL_WORDS = 48_000
MAX_MANUAL_PAGES = 45
# Readers look up single rows of these pages, so only the limit of the whole manual applies to them.
LONG_PAGES = {"docs/benchmarks.md", "docs/upgrading.md"}


class Example(NamedTuple):
    place: str
    language: str
    text: str
    expected: list[str]
    crates: set[str]  # The crates that the page names, as Rust code spells them.


class Dependencies(NamedTuple):
    """What a page tells its reader to add to a new Cargo package. CLONE stands for the path of this repository."""

    manifest: str
    commands: list[str]

    def crates(self) -> set[str]:
        return {name.replace("-", "_") for name in CRATE_NAME.findall("\n".join([self.manifest, *self.commands]))}


def place(page: Path, text: str, offset: int) -> str:
    line = text.count("\n", 0, offset) + 1
    return f"{page.relative_to(ROOT)}:{line}"


def named_dependencies(page: Path) -> Dependencies:
    text = page.read_text(encoding="utf-8")
    manifest = next((code for _, code in BLOCK.findall(text) if code.startswith("[dependencies]")), "")
    commands = [" ".join(command.split()) for command in CARGO_ADD.findall(text)]
    # Every page may assume the installation that the README describes.
    return Dependencies(manifest, ["cargo add onceflight --path CLONE", *commands])


def examples(page: Path) -> Iterator[Example]:
    text = page.read_text(encoding="utf-8")
    crates = named_dependencies(page).crates()
    blocks = list(BLOCK.finditer(text))
    for block, following in zip_longest(blocks, blocks[1:]):
        language, code = block.groups()
        where = place(page, text, block.start())
        if FILE_NAME.match(code):
            continue
        if following and following[1] == "output":
            yield Example(where, language, code, following[2].splitlines(), crates)
        elif language in ALWAYS_RUN:
            yield Example(where, language, code, [], crates)


def externs(crates: set[str], lib_dir: Path) -> Iterator[str]:
    """Returns rustc's arguments for those of the crates that are dependencies of the library, such as tokio.

    Cargo keeps several builds of a dependency. The example needs the one that the library was compiled against, whose
    hash appears in the library's metadata.
    """
    library = (lib_dir / "libonceflight.rlib").read_bytes()
    for name in crates - {"onceflight"}:
        for build in lib_dir.glob(f"build/*/*/out/lib{name}-*.rlib"):
            if build.stem.removeprefix(f"lib{name}").encode() in library:
                yield f"--extern={name}={build}"


def commands(example: Example, source: Path, lib_dir: Path) -> list[list[str]]:
    """Returns the commands that build and run an example, or none for an unsupported language."""
    language = example.language
    program = str(source.with_suffix(""))
    if language in COMPILERS:
        # Linking the static library would take several seconds for each example. The loader looks for the soname.
        library = source.with_name("libonceflight.so.1")
        library.symlink_to(lib_dir / "libonceflight.so")
        inputs = [f"-I{ROOT}/include", str(source), str(library), f"-Wl,-rpath,{library.parent}", "-pthread"]
        return [[*COMPILERS[language], *inputs, "-o", program], [program]]
    if language == "rust":
        crate = ["--extern", f"onceflight={lib_dir}/libonceflight.rlib"]
        crate += (f"-Ldependency={output}" for output in lib_dir.glob("build/*/*/out"))
        crate += externs(example.crates, lib_dir)
        return [["rustc", "--edition=2024", "-Dwarnings", *crate, str(source), "-o", program], [program]]
    if language == "python":
        return [[str(PYTHON if PYTHON.exists() else sys.executable), str(source)]]
    return []


def output_of(command: list[str], environment: dict[str, str]) -> str:
    """Runs a command in an empty directory, so that a repeated example does not find its earlier store."""
    with tempfile.TemporaryDirectory() as directory:
        return subprocess.run(
            command, capture_output=True, text=True, check=True, cwd=directory, env=environment, timeout=TIMEOUT
        ).stdout


def fault_of(example: Example, lib_dir: Path) -> str | None:
    """Builds and runs the example. Returns what is wrong with it."""
    if not example.expected:
        return "no `output` block says what it prints"
    environment = os.environ | {
        "PYTHONPATH": f"{ROOT}/python",
        "ONCEFLIGHT_LIBRARY": f"{lib_dir}/libonceflight.so",
    }
    with tempfile.TemporaryDirectory() as work:
        source = Path(work, f"example.{example.language}")
        source.write_text(example.text, encoding="utf-8")
        steps = commands(example, source, lib_dir)
        if not steps:
            return f"examples in {example.language} cannot be run"
        *builds, program = steps
        try:
            for build in builds:
                output_of(build, environment)
            for _ in range(ATTEMPTS):
                printed = output_of(program, environment)
                if printed.splitlines() == example.expected:
                    return None
        except subprocess.TimeoutExpired as error:
            return str(error)
        except subprocess.CalledProcessError as error:
            return f"exit code {error.returncode}; it printed\n{error.stdout}{error.stderr}"
    return f"it printed\n{printed}"


@cache
def anchors(page: Path) -> set[str]:
    """The names that GitHub gives to the headings of a page."""
    headings = HEADING.findall(BLOCK.sub("", page.read_text(encoding="utf-8")))
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


@cache
def site_pages() -> set[Path]:
    """The site contains only the table of contents and the pages that it names."""
    links = LINK.findall(SUMMARY.read_text(encoding="utf-8"))
    return {SUMMARY, *((SUMMARY.parent / link).resolve() for link in links)}


def broken_links(page: Path) -> Iterator[str]:
    text = page.read_text(encoding="utf-8")
    prose = CODE.sub(lambda code: re.sub(r"[^\n]", " ", code[0]), text)  # every offset stays
    for found in LINK.finditer(prose):
        if "://" in found[1]:
            continue
        file, _, anchor = found[1].partition("#")
        target = (page.parent / file).resolve() if file else page
        if not target.exists() or (anchor and anchor not in anchors(target)):
            yield f"{place(page, text, found.start())}: {found[1]} leads nowhere"
        elif target.is_dir():
            yield f"{place(page, text, found.start())}: {found[1]} is a directory, which has no page on the site"
        elif target.suffix == ".md" and target not in site_pages():
            yield f"{place(page, text, found.start())}: {found[1]} is missing from docs/SUMMARY.md"


def unpublished(page: Path) -> Iterator[str]:
    """The links of a page to what the published crate lacks."""
    command = ["cargo", "package", "--list", "--allow-dirty", "--package", "onceflight"]
    listed = subprocess.run(command, capture_output=True, text=True, check=True, cwd=ROOT).stdout.splitlines()
    published = {str(path) for file in listed for path in (Path(file), *Path(file).parents)}
    for found in LINK.finditer(page.read_text(encoding="utf-8")):
        file = found[1].partition("#")[0]
        if "://" not in file and file and file not in published:
            yield f"{page.name}: {file} isn't in the published crate: add it to include in Cargo.toml"


def unlisted_pages() -> Iterator[str]:
    for page in PAGES:
        if page not in site_pages():
            yield f"{page.relative_to(ROOT)} is missing from docs/SUMMARY.md"


def missing_files() -> Iterator[str]:
    """The maps in the source send their reader to other files, which a move leaves behind."""
    for source in [*ROOT.glob("src/**/*.rs"), *ROOT.glob("python/onceflight/**/*.py")]:
        text = source.read_text(encoding="utf-8")
        for found in PATH.finditer(text):
            if not (ROOT / found[0]).exists():
                yield f"{place(source, text, found.start())}: there is no {found[0]}"


def tracked_files() -> list[Path]:
    listed = subprocess.run(["git", "ls-files", "-z"], capture_output=True, text=True, check=True, cwd=ROOT).stdout
    return [ROOT / name for name in listed.split("\0") if (ROOT / name).is_file()]


def broken_citations(source: Path, text: str) -> Iterator[str]:
    """Comments, messages and tests send their reader to pages and headings, which a rewrite can remove."""
    text = text.replace("\\-", "-")  # The man page escapes its hyphens.
    for found in CITATION.finditer(text):
        page = ROOT / found["page"]
        if page == GENERATED_PAGE:
            continue
        if not page.exists() or (found["heading"] and found["heading"] not in anchors(page)):
            yield f"{place(source, text, found.start())}: {found[0]} leads nowhere"


def word_counts() -> dict[str, int]:
    pages = sorted((ROOT / "docs").rglob("*.md"))
    return {page.relative_to(ROOT).as_posix(): len(page.read_text(encoding="utf-8").split()) for page in pages}


def exceeded_limits(words_by_page: dict[str, int]) -> Iterator[str]:
    remedy = "move rare cases to the API documentation"
    for page, words in words_by_page.items():
        if words > MAX_PAGE_WORDS and page not in LONG_PAGES:
            yield f"{page} has {words} words, and the limit is {MAX_PAGE_WORDS}: {remedy}"
    total = sum(words_by_page.values())
    if total > MAX_MANUAL_WORDS:
        yield f"docs/ has {total} words, and the limit is {MAX_MANUAL_WORDS}: {remedy}"
    if len(words_by_page) > MAX_MANUAL_PAGES:
        yield f"docs/ has {len(words_by_page)} pages, and the limit is {MAX_MANUAL_PAGES}: merge pages on one subject"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    target = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))
    parser.add_argument("--lib-dir", type=Path, default=target / "release", help="where the built libraries are")
    parser.add_argument("--links", action="store_true", help="check only links, citations and lengths")
    parser.add_argument("pages", nargs="*", type=Path, metavar="PAGE", help="all of them, if none is named")
    options = parser.parse_args()
    pages = [page.resolve() for page in options.pages] or PAGES
    lib_dir = options.lib_dir.resolve()

    linking_pages = pages if options.pages else sorted({*PAGES, *filter(Path.exists, site_pages())})
    faults = [link for page in linking_pages for link in broken_links(page)]
    faults += [*unlisted_pages(), *missing_files(), *exceeded_limits(word_counts())]
    for source in tracked_files():
        faults += broken_citations(source, source.read_text(encoding="utf-8", errors="replace"))
    if options.links:
        print("\n".join(faults) or "no broken links")
        return 1 if faults else 0

    faults += unpublished(PAGES[0])
    found = [example for page in pages for example in examples(page)]
    passed = 0
    with ThreadPoolExecutor(2 * (os.cpu_count() or 1)) as threads:
        for example, fault in zip(found, threads.map(lambda example: fault_of(example, lib_dir), found)):
            if fault is None:
                passed += 1
            else:
                faults.append(f"{example.place}: {fault}")
    for fault in faults:
        print(fault)
    print(f"{passed} passed, {len(faults)} failed")
    return 0 if passed and not faults else 1


if __name__ == "__main__":
    sys.exit(main())
