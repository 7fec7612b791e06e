"""The check of folders finds a circle however it is written: `python3 scripts/check_folders_test.py`."""

from __future__ import annotations

import tempfile
import unittest
from pathlib import Path

from check_folders import circles

RUST = {"src/lib.rs": "pub use a::{inner::Thing as Passed};", "src/a/inner.rs": "", "src/a/mod.rs": "use crate::b;"}
PYTHON = {"python/onceflight/a/one.py": "from ..b import two", "python/onceflight/b/two.py": ""}


def found(files: dict[str, str]) -> int:
    with tempfile.TemporaryDirectory() as root:
        for name, text in files.items():
            Path(root, name).parent.mkdir(parents=True, exist_ok=True)
            Path(root, name).write_text(text)
        return len(list(circles(Path(root))))


class Circles(unittest.TestCase):
    def test_rust(self) -> None:
        for text, count in {
            "use crate::{c, a::{self, inner}};": 1,
            "use crate::Passed;": 1,
            "fn f() { super::a::inner::g() }": 1,
            "/// As [`crate::a`].\nuse std::a;": 0,
            "#[cfg(test)]\nmod tests {\n    use crate::a;\n}": 0,
        }.items():
            self.assertEqual(found(RUST | {"src/b/mod.rs": text}), count, text)

    def test_by_way_of_a_third(self) -> None:
        self.assertEqual(found(RUST | {"src/b/mod.rs": "use crate::c;", "src/c/mod.rs": "use crate::a;"}), 1)

    def test_python(self) -> None:
        for text, count in {
            "from ..a.one import x": 1,
            "def f():\n    from .. import a": 1,
            "import onceflight.a.one": 1,
            "from . import two": 0,
        }.items():
            self.assertEqual(found(PYTHON | {"python/onceflight/b/other.py": text}), count, text)


if __name__ == "__main__":
    unittest.main()
