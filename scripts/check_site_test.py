"""Tests that check_site.py reports each kind of broken link: `python3 scripts/check_site_test.py`."""

from __future__ import annotations

import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

SCRIPT = Path(__file__).with_name("check_site.py")
FILES = {
    "outside.html": "",
    "site/index.html": '<base href="/"><h1 id="café">',
    "site/docs/hit ratio.svg": "",
    "site/api/table.html": '<h2 id="run"><a href="unchecked.html">',
}


def check(files: dict[str, str]) -> tuple[int, str]:
    with tempfile.TemporaryDirectory() as root:
        for name, text in files.items():
            Path(root, name).parent.mkdir(parents=True, exist_ok=True)
            Path(root, name).write_text(text, encoding="utf-8")
        done = subprocess.run([sys.executable, SCRIPT, Path(root, "site")], capture_output=True, text=True, check=False)
        return done.returncode, done.stderr.strip()


class Links(unittest.TestCase):
    def test_accepts_valid_and_external_links(self) -> None:
        page = """
            <h1 id="top"><a href="#top"><a href="../index.html?search=key#caf%C3%A9"><a href="../api/table.html#run">
            <img src="hit%20ratio.svg"><a href="https://example.com/page"><a href="//example.com/page">
        """
        self.assertEqual(check(FILES | {"site/docs/page.html": page}), (0, ""))

    def test_reports_broken_links(self) -> None:
        for page, fault in {
            '<a href="index.html">': "index.html is not on the site",
            '<img src="plot.svg">': "plot.svg is not on the site",
            '<a href="../api">': "../api is not on the site",
            '<a href="../../outside.html">': "../../outside.html is not on the site",
            '<a href="#run">': "the anchor of #run does not exist",
            '<a href="../api/table.html#get">': "the anchor of ../api/table.html#get does not exist",
        }.items():
            self.assertEqual(check(FILES | {"site/docs/page.html": page}), (1, f"docs/page.html: {fault}"))

    def test_rejects_an_empty_site(self) -> None:
        status, message = check({})
        self.assertEqual(status, 1)
        self.assertIn("has no pages", message)


if __name__ == "__main__":
    unittest.main()
