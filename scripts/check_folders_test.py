"""Tests that check_folders.py finds a cycle in each form of import: `python3 scripts/check_folders_test.py`."""

from __future__ import annotations

import tempfile
import unittest
from pathlib import Path

from check_folders import cycles

RUST = {"src/lib.rs": "pub use a::{inner::Thing as Passed};", "src/a/inner.rs": "", "src/a/mod.rs": "use crate::b;"}
PYTHON = {"python/onceflight/a/one.py": "from ..b import two", "python/onceflight/b/two.py": ""}


def count_cycles(files: dict[str, str]) -> int:
    with tempfile.TemporaryDirectory() as root:
        for name, text in files.items():
            Path(root, name).parent.mkdir(parents=True, exist_ok=True)
            Path(root, name).write_text(text)
        return len(list(cycles(Path(root))))


class Cycles(unittest.TestCase):
    def test_finds_rust_cycles(self) -> None:
        for text, count in {
            "use crate::{c, a::{self, inner}};": 1,
            "use crate::Passed;": 1,
            "fn f() { super::a::inner::g() }": 1,
            "/// As [`crate::a`].\nuse std::a;": 0,
            "#[cfg(test)]\nmod tests {\n    use crate::a;\n}": 0,
        }.items():
            self.assertEqual(count_cycles(RUST | {"src/b/mod.rs": text}), count, text)

    def test_finds_an_indirect_cycle(self) -> None:
        self.assertEqual(count_cycles(RUST | {"src/b/mod.rs": "use crate::c;", "src/c/mod.rs": "use crate::a;"}), 1)

    def test_files_count_only_in_the_store_backed_table(self) -> None:
        for folder, count in {"idempotency": 1, "session": 0}.items():
            files = {"mod.rs": "", "one.rs": "use super::two;", "two.rs": "use super::one;"}
            self.assertEqual(count_cycles({f"src/{folder}/{name}": text for name, text in files.items()}), count)

    def test_finds_python_cycles(self) -> None:
        for text, count in {
            "from ..a.one import x": 1,
            "def f():\n    from .. import a": 1,
            "import onceflight.a.one": 1,
            "from . import two": 0,
        }.items():
            self.assertEqual(count_cycles(PYTHON | {"python/onceflight/b/other.py": text}), count, text)


if __name__ == "__main__":
    unittest.main()
