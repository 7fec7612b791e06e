#!/usr/bin/env python3
"""Builds the manual and the API references as one site in TARGET/book/site: build_site.py TARGET

`make docs` runs this after it has built the program, the C library and the Rust documentation in TARGET. It uses the
tools that scripts/site_tools.sh has installed there.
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
LINK = re.compile(r"\]\(([^)#\s]+)")

GENERATED_PAGES = """\
- [Commands](docs/commands.md)
- [API](docs/api.md)
"""
API_PAGE = """\
# API reference

- [Rust](../api/rust/onceflight/index.html), with all features
- [C](../api/c/{topics}), and [its conventions](../api/c/onceflight_8h.html#details)
- [C++](../api/cpp/{topics}), and [its conventions](../api/cpp/onceflight_8hpp.html#details)
- Asynchronous C++ with [Asio](../api/cpp/group__cpp__asio.html) or [callbacks](../api/cpp/group__cpp__callbacks.html)
- [Python](../api/python/onceflight.html)
"""
DOXYFILE = """\
PROJECT_NAME = onceflight
INPUT = include
FILE_PATTERNS = {headers}
HTML_OUTPUT = "{output}"
# Without these macros, the C++ headers appear empty.
PREDEFINED = __cplusplus=201703L __cpp_exceptions ONCEFLIGHT_EXCEPTIONS=1 ONCEFLIGHT_ASIO_NAMESPACE
EXTRACT_ALL = YES
EXCLUDE_SYMBOLS = *::detail *::asio_detail
JAVADOC_AUTOBRIEF = YES
GENERATE_LATEX = NO
GENERATE_TREEVIEW = NO
HAVE_DOT = NO
QUIET = YES
"""


def output_of(*command: str | Path) -> str:
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True, cwd=ROOT).stdout


def summary() -> str:
    """Returns docs/SUMMARY.md with links from the repository's root, and with the generated pages."""
    text = (ROOT / "docs" / "SUMMARY.md").read_text(encoding="utf-8")
    text = LINK.sub(lambda link: "](" + posixpath.normpath(f"docs/{link[1]}"), text)
    # The README links to the table of contents, so the site needs it as a page too.
    text = text.replace("(README.md)\n", "(README.md)\n[Contents](docs/SUMMARY.md)\n", 1)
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
    for language, headers in [("c", "onceflight.h"), ("cpp", "*.hpp")]:
        doxyfile = DOXYFILE.format(headers=headers, output=api / language)
        subprocess.run(["doxygen", "-"], input=doxyfile, text=True, check=True, cwd=ROOT)
    package = {"PYTHONPATH": f"{ROOT}/python", "ONCEFLIGHT_LIBRARY": f"{target}/debug/libonceflight.so"}
    python = target / "site-tools" / "python" / "bin" / "python"
    subprocess.run(
        [python, ROOT / "scripts" / "python_reference.py", api / "python"], check=True, env=os.environ | package
    )


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    target = Path(sys.argv[1]).resolve()
    os.environ["PATH"] = os.pathsep.join([f"{target}/site-tools/native/bin", os.environ["PATH"]])
    book = target / "book"
    pages = book / "pages"
    shutil.rmtree(book, ignore_errors=True)

    contents = summary()
    copy_pages(contents, pages)
    shutil.copy(ROOT / "book.toml", book)
    shutil.copy(ROOT / "docs" / "site.css", book)
    (pages / "SUMMARY.md").write_text(contents, encoding="utf-8")
    (pages / "docs" / "commands.md").write_text(command_reference(target / "debug" / "onceflight"), encoding="utf-8")

    build_api_references(target, book / "api")
    # Doxygen's list of groups was called modules.html before version 1.9.8.
    topics = "topics.html" if (book / "api" / "c" / "topics.html").exists() else "modules.html"
    (pages / "docs" / "api.md").write_text(API_PAGE.format(topics=topics), encoding="utf-8")

    subprocess.run(["mdbook-mermaid", "install", book], check=True)
    subprocess.run(["mdbook", "build", book], check=True)
    shutil.move(book / "api", book / "site" / "api")
    for link in LINK.findall(API_PAGE.format(topics=topics)):
        if not (book / "site" / "docs" / link).exists():
            sys.exit(f"the API reference lacks {link}")
    print(f"open {book}/site/index.html")


if __name__ == "__main__":
    main()
