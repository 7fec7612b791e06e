#!/usr/bin/env python3
"""Builds the manual and the API references as one site in TARGET/book/site: build_site.py TARGET

`make docs` runs this after it has built the C library, the command and the Rust documentation in TARGET. It uses the
tools that scripts/site_tools.sh has installed there, and fails if a page of the manual has a broken link.
"""

from __future__ import annotations

import os
import posixpath
import re
import shutil
import subprocess
import sys
from pathlib import Path

import command_reference

ROOT = Path(__file__).resolve().parent.parent
LINK = re.compile(r"\]\(([^)#\s]+)")
# Such a link leads to a source file, and its title is the page that replaces that file on the site.
API_LINK = re.compile(r'\]\(\S+ "(api/[^"]+)"\)')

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


def summary() -> str:
    """Returns docs/SUMMARY.md with links from the repository's root."""
    text = (ROOT / "docs" / "SUMMARY.md").read_text(encoding="utf-8")
    text = LINK.sub(lambda link: "](" + posixpath.normpath(f"docs/{link[1]}"), text)
    # The README links to the table of contents, so the site needs it as a page too.
    return text.replace("(README.md)\n", "(README.md)\n[Contents](docs/SUMMARY.md)\n", 1)


def copy_pages(contents: str, pages: Path) -> None:
    """Copies the pages and the files that they link to, keeping the layout so that relative links stay valid."""
    for name in LINK.findall(contents):
        to_root = "../" * name.count("/")
        text = API_LINK.sub(rf"]({to_root}\1)", (ROOT / name).read_text(encoding="utf-8"))
        (pages / name).parent.mkdir(parents=True, exist_ok=True)
        (pages / name).write_text(text, encoding="utf-8")
        for link in LINK.findall(text):
            source = ((ROOT / name).parent / link).resolve()
            if source.is_file() and source.suffix != ".md":
                copy = pages / source.relative_to(ROOT)
                copy.parent.mkdir(parents=True, exist_ok=True)
                shutil.copy(source, copy)


def add_commands(contents: str, program: Path, pages: Path) -> str:
    """Writes the page with the command's help, and returns the table of contents with an entry for it."""
    (pages / "docs" / "commands.md").write_text(command_reference.render(program), encoding="utf-8")
    return contents.replace("\n# The project\n", "- [Commands](docs/commands.md)\n\n# The project\n", 1)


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
    contents = add_commands(contents, target / "debug" / "onceflight", pages)
    shutil.copy(ROOT / "docs" / "book.toml", book)
    shutil.copy(ROOT / "docs" / "site.css", book)
    (pages / "SUMMARY.md").write_text(contents, encoding="utf-8")

    subprocess.run(["mdbook", "build", book], check=True)
    build_api_references(target, book / "site" / "api")
    if subprocess.run([sys.executable, ROOT / "scripts" / "check_site.py", book / "site"], check=False).returncode:
        sys.exit("the site has broken links")
    print(f"open {book}/site/index.html")


if __name__ == "__main__":
    main()
