"""Tests the rules of check_docs.py that need no build: `python3 scripts/check_docs_test.py`."""

from __future__ import annotations

import unittest

from check_docs import MAX_MANUAL_PAGES, MAX_MANUAL_WORDS, MAX_PAGE_WORDS, ROOT, broken_citations, exceeded_limits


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


class Limits(unittest.TestCase):
    def test_limits_the_words_of_a_page(self) -> None:
        (fault,) = exceeded_limits({"full.md": MAX_PAGE_WORDS, "long.md": MAX_PAGE_WORDS + 1})
        self.assertIn("long.md has", fault)

    def test_limits_the_upgrade_guide_only_by_the_total(self) -> None:
        self.assertEqual(list(exceeded_limits({"docs/upgrading.md": MAX_MANUAL_WORDS})), [])
        (fault,) = exceeded_limits({"docs/upgrading.md": MAX_MANUAL_WORDS, "short.md": 1})
        self.assertIn(f"docs/ has {MAX_MANUAL_WORDS + 1} words", fault)

    def test_limits_the_number_of_pages(self) -> None:
        pages = {f"{number}.md": 1 for number in range(MAX_MANUAL_PAGES)}
        self.assertEqual(list(exceeded_limits(pages)), [])
        (fault,) = exceeded_limits(pages | {"another.md": 1})
        self.assertIn(f"docs/ has {MAX_MANUAL_PAGES + 1} pages", fault)


if __name__ == "__main__":
    unittest.main()
