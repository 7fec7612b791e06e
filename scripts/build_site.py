#!/usr/bin/env python3
"""Builds the manual and the API references as one site in TARGET/book/site: build_site.py TARGET

`make docs` runs this after it has built the program, the C library and the Rust documentation in TARGET. The tools are
mdbook, mdbook-mermaid and doxygen (conda-forge has all three), and pdoc (`pip install pdoc typing_extensions`).
"""

from __future__ import annotations

import os
import posixpath
import re
import shutil
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
TOOLS = ["mdbook", "mdbook-mermaid", "doxygen", "pdoc"]
LINK = re.compile(r"\]\(([^)#\s]+)")
# pdoc imports what it documents, so the adapters that need a framework or an HTTP library are left out.
PYTHON_MODULES = ["onceflight", "onceflight.aio", "onceflight.wsgi", "onceflight.asgi"]

GENERATED_PAGES = """\
- [Commands](docs/commands.md)
- [API](docs/api.md)
"""
API_PAGE = """\
# API reference

- [Rust](../api/rust/onceflight/index.html), with all features
- [C and C++](../api/c/topics.html)
- [Python](../api/python/onceflight.html)
"""
DOXYFILE = """\
PROJECT_NAME = onceflight
INPUT = include/onceflight.h include/onceflight.hpp
HTML_OUTPUT = "{output}"
EXTRACT_ALL = YES
EXCLUDE_SYMBOLS = *::detail
JAVADOC_AUTOBRIEF = YES
GENERATE_LATEX = NO
HAVE_DOT = NO
QUIET = YES
"""


def output_of(*command: str | Path) -> str:
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True, cwd=ROOT).stdout


def summary() -> str:
    """Returns docs/SUMMARY.md with links from the repository's root, and with the generated pages."""
    text = (ROOT / "docs" / "SUMMARY.md").read_text(encoding="utf-8")
    text = LINK.sub(lambda link: "](" + posixpath.normpath(f"docs/{link[1]}"), text)
    return text.replace("# Reference\n\n", f"# Reference\n\n{GENERATED_PAGES}")


def copy_pages(contents: str, pages: Path) -> None:
    """Copies the pages and the files that they link to, keeping the layout so that relative links stay valid."""
    chapters = [ROOT / name for name in LINK.findall(contents) if name not in GENERATED_PAGES]
    linked = [page.parent / name for page in chapters for name in LINK.findall(page.read_text(encoding="utf-8"))]
    for source in {path.resolve() for path in chapters + linked if path.exists()}:
        copy = pages / source.relative_to(ROOT)
        copy.parent.mkdir(parents=True, exist_ok=True)
        if source.is_dir():
            shutil.copytree(source, copy, dirs_exist_ok=True)
        else:
            shutil.copy(source, copy)


def command_reference(program: Path) -> str:
    overview = output_of(program, "--help")
    commands = re.findall(r"^  (\w+) ", overview.partition("Commands:\n")[2].partition("\n\n")[0], re.MULTILINE)
    sections = [f"# Commands\n\n```text\n{overview}```\n"]
    for command in commands:
        if command != "help":
            sections.append(f"## onceflight {command}\n\n```text\n{output_of(program, command, '--help')}```\n")
    return "\n".join(sections)


def build_api_references(target: Path, api: Path) -> None:
    shutil.copytree(target / "doc", api / "rust")
    subprocess.run(["doxygen", "-"], input=DOXYFILE.format(output=api / "c"), text=True, check=True, cwd=ROOT)
    package = {"PYTHONPATH": f"{ROOT}/python", "ONCEFLIGHT_LIBRARY": f"{target}/debug/libonceflight.so"}
    subprocess.run(["pdoc", "-o", api / "python", *PYTHON_MODULES], check=True, env=os.environ | package)


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    if missing := [tool for tool in TOOLS if not shutil.which(tool)]:
        sys.exit(f"not on the PATH: {', '.join(missing)}\n\n{__doc__}")
    target = Path(sys.argv[1]).resolve()
    book = target / "book"
    pages = book / "pages"
    shutil.rmtree(book, ignore_errors=True)

    contents = summary()
    copy_pages(contents, pages)
    shutil.copy(ROOT / "book.toml", book)
    (pages / "SUMMARY.md").write_text(contents, encoding="utf-8")
    (pages / "docs" / "api.md").write_text(API_PAGE, encoding="utf-8")
    (pages / "docs" / "commands.md").write_text(command_reference(target / "debug" / "onceflight"), encoding="utf-8")

    subprocess.run(["mdbook-mermaid", "install", book], check=True)
    subprocess.run(["mdbook", "build", book], check=True)
    build_api_references(target, book / "site" / "api")
    print(f"open {book}/site/index.html")


if __name__ == "__main__":
    main()
