"""Tests the rules of check_docs.py that need no build: `python3 scripts/check_docs_test.py`."""

from __future__ import annotations

import unittest

from check_docs import ROOT, broken_citations


def citation_faults(text: str) -> list[str]:
    # The tests write MANUAL for the folder, because check_docs.py also reads this file.
    return list(broken_citations(ROOT / "source.rs", text.replace("MANUAL", "docs")))


class Citations(unittest.TestCase):
    def test_accepts_existing_pages_and_headings(self) -> None:
        self.assertEqual(citation_faults("See MANUAL/sessions.md and `MANUAL/sessions.md#limits`."), [])

    def test_ignores_urls(self) -> None:
        self.assertEqual(citation_faults("https://example.com/MANUAL/missing.md"), [])

    def test_reports_missing_pages_and_headings(self) -> None:
        for citation in ("MANUAL/missing.md", "MANUAL/sessions.md#missing", r"MANUAL/man\-page.md"):
            (fault,) = citation_faults(f"\nSee {citation}.")
            self.assertRegex(fault, r"^source\.rs:2: \S+ leads nowhere$")


if __name__ == "__main__":
    unittest.main()
