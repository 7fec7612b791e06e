"""Rewrites the generated blocks of the pages: python -m bench.page [--quick].

A block lies between `<!-- generated: NAME -->` and `<!-- end -->`. All other text is left unchanged.
"""

from __future__ import annotations

import re
import sys
from functools import partial

from bench.page import blocks, comparisons, plots
from bench.page.data import Data
from bench.suite import results
from bench.suite.workspace import ROOT, Workspace

PAGES = ["README.md", *(f"docs/{page}" for page in comparisons.SECTIONS)]
BLOCK = re.compile(r"(<!-- generated: ([\w-]+) -->\n).*?(<!-- end -->)", re.DOTALL)


def main() -> None:
    workspace = Workspace(quick="--quick" in sys.argv)
    if not workspace.data.exists():
        sys.exit(f"bench: there is no data; run `{workspace.command('measure')}` first")
    runs = results.read(workspace.data)
    missing: set[str] = set()

    def generate(page: str, block: re.Match[str]) -> str:
        # Each block gets its own view, which records the measurements that the block cites.
        data, name = Data(runs), block[2]
        if name in plots.PLOTS:
            text = plots.embed(name, data, workspace.data.parent, workspace.previews, workspace.output / page)
        else:
            text = blocks.BLOCKS[name](data)
        missing.update(data.missing)
        return f"{block[1]}\n{text}\n\n{block[3]}"

    for page in PAGES:
        text = BLOCK.sub(partial(generate, page), (ROOT / page).read_text(encoding="utf-8"))
        (workspace.output / page).write_text(text, encoding="utf-8")
        print(f"wrote {workspace.output / page}")
    print(f"PNG previews of the plots are in {workspace.previews}")
    if missing:
        sys.exit("\n  ".join(["bench: the page shows these figures as not measured:", *sorted(missing)]))


if __name__ == "__main__":
    main()
