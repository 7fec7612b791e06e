"""Rewrites the generated blocks of the pages.

A block lies between `<!-- generated: NAME -->` and `<!-- end -->`. All other text is left unchanged.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Sequence

from bench.page import blocks
from bench.page.data import Data
from bench.suite import results
from bench.suite.workspace import ROOT, Workspace

PAGES = ["README.md", "docs/benchmarks.md"]
BLOCK = re.compile(r"(<!-- generated: ([\w-]+) -->\n).*?(<!-- end -->)", re.DOTALL)


def write_pages(workspace: Workspace) -> bool:
    """Returns `False` if a figure is missing."""
    if not workspace.data.exists():
        sys.exit(f"bench: there is no data; run `{workspace.command('measure')}` first")
    runs = results.read(workspace.data)
    missing: set[str] = set()
    texts = {workspace.output / page: fill((ROOT / page).read_text(encoding="utf-8"), runs, missing) for page in PAGES}
    texts[workspace.all_comparisons] = blocks.all_comparisons(Data(runs))
    for path, text in texts.items():
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text, encoding="utf-8")
        print(f"wrote {path}")
    if missing:
        print("bench: the page shows these figures as not measured:", *sorted(missing), sep="\n  ", file=sys.stderr)
    return not missing


def fill(text: str, runs: Sequence[results.Run], missing: set[str]) -> str:
    """Returns the text with new blocks, and adds the figures that they lack to `missing`."""

    def generate(block: re.Match[str]) -> str:
        start, name, end = block.groups()
        # Each block gets its own view, which records the measurements that the block cites.
        data = Data(runs)
        content = blocks.BLOCKS[name](data)
        missing.update(data.missing)
        return f"{start}\n{content}\n\n{end}"

    return BLOCK.sub(generate, text)
