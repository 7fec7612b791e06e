"""Tests which mutations a change selects: `python3 tests/mutations/test_selection.py`."""

import subprocess
import tempfile
import unittest
from pathlib import Path

from selection import SUITES, select

FILES = dict.fromkeys([f"tests/mutations/{suite}.sh" for suite in SUITES], "") | {
    "tests/mutations/session.sh": """
        mutation time session time::back src/session/mod.rs 's/a/b/'
        mutation rows session rows::gone src/session/save.rs 's/a/b/'""",
    "tests/mutations/http.sh": "mutation key http_target test_05 src/http/key.rs 's/a/b/'",
    "tests/mutations/store.sh": """
        for verb in renew release; do
            mutation $verb store settles::redis::held src/store/redis/$verb.lua 's/a/b/' src/store/redis/mod.rs 's/a/b/'
        done""",
    "tests/mutations/package.sh": "mutation ttl c 'test_aio.py::test_ttl[task-plain]' python/aio.py 's/a/b/'",
    "ffi-tests/python/test_aio.py": "def test_ttl(kind): ...",
    "src/store/redis/mod.rs": "",
    "src/store/redis/renew.lua": "",
    "tests/session/time.rs": "fn back() {}",
    "tests/http/conformance/test_keys.py": "def test_05_doubled(self): ...",
    "tests/http/conformance/test_store.py": "def test_39(self): ...",
}


class Selection(unittest.TestCase):
    def setUp(self):
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.root = Path(directory.name)
        for name, text in FILES.items():
            (self.root / name).parent.mkdir(parents=True, exist_ok=True)
            (self.root / name).write_text(text)
        self.git("init", "-q")
        self.commit()

    def git(self, *arguments):
        subprocess.run(["git", "-c", "user.name=a", "-c", "user.email=a@b", *arguments], cwd=self.root, check=True)

    def commit(self):
        self.git("add", ".")
        self.git("commit", "-q", "--allow-empty", "-m", "Change")

    def selected(self, base="HEAD"):
        return {mutation.name for mutation in select(self.root, base)}

    def test_selects_all_without_a_base(self):
        self.assertEqual(self.selected(""), {"time", "rows", "key", "renew", "release", "ttl"})

    def test_selects_mutations_of_a_changed_file(self):
        for file, names in {
            "README.md": set(),
            "src/session/save.rs": {"rows"},
            "src/store/redis/mod.rs": {"renew", "release"},
            "src/store/redis/renew.lua": {"renew"},
            "tests/session/time.rs": {"time"},
            "tests/http/conformance/test_keys.py": {"key"},
            "tests/http/conformance/test_store.py": set(),
            "python/aio.py": {"ttl"},
            "ffi-tests/python/test_aio.py": {"ttl"},
        }.items():
            with self.subTest(file):
                (self.root / file).parent.mkdir(parents=True, exist_ok=True)
                (self.root / file).write_text(f"{FILES.get(file, '')}\n# changed")
                self.assertEqual(self.selected(), names)
                self.commit()
                self.assertEqual(self.selected(), set())
                self.assertEqual(self.selected("HEAD~1"), names)

    def test_selects_changed_and_new_mutations(self):
        script = self.root / "tests/mutations/session.sh"
        script.write_text(script.read_text().replace("gone", "missing") + "\nmutation new a b::c src/d 's/e/f/'")
        self.assertEqual(self.selected(), {"rows", "new"})


if __name__ == "__main__":
    unittest.main()
