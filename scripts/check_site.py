#!/usr/bin/env python3
"""Checks every link, anchor and image in the manual's built pages: check_site.py SITE

Links into the API references are checked, but not the links within them, nor links to other sites.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from functools import cache
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit


class Page(HTMLParser):
    def __init__(self) -> None:
        super().__init__()
        self.links: set[str] = set()
        self.anchors: set[str] = set()

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        for name, value in attrs:
            if value and name in {"href", "src"} and tag != "base":
                self.links.add(value)
            elif value and name == "id":
                self.anchors.add(value)


@cache
def parse(path: Path) -> Page:
    page = Page()
    page.feed(path.read_text(encoding="utf-8"))
    return page


def broken_links(site: Path, page: Path) -> Iterator[str]:
    for link in sorted(parse(page).links):
        url = urlsplit(link)
        if url.scheme or url.netloc:
            continue
        target = (page.parent / unquote(url.path)).resolve() if url.path else page
        if not target.is_relative_to(site) or not target.is_file():
            yield f"{page.relative_to(site)}: {link} is not on the site"
        elif url.fragment and unquote(url.fragment) not in parse(target).anchors:
            yield f"{page.relative_to(site)}: the anchor of {link} does not exist"


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    site = Path(sys.argv[1]).resolve()
    pages = [page for page in sorted(site.rglob("*.html")) if not page.is_relative_to(site / "api")]
    if not pages:
        sys.exit(f"{site} has no pages: run `make docs`")
    faults = [fault for page in pages for fault in broken_links(site, page)]
    if faults:
        sys.exit("\n".join(faults))


if __name__ == "__main__":
    main()
