"""Gives the first C programs of the README, the header and the reference a result that exceeds their buffer."""

import re

from recipe_builds import build
from recipe_programs import RecipeTest
from recipe_text import block_of, edited

from support import ROOT

REPORT_OUTCOMES = """#include <stdio.h>
#define onceflight_complete(...) (puts("shared"), onceflight_complete(__VA_ARGS__))
#define onceflight_fail_with(...) (puts("failed"), onceflight_fail_with(__VA_ARGS__))"""


class LongResults(RecipeTest):
    def check(self, program, result, buffer_size):
        replacements = {
            "#include <stdio.h>": f"#include <stdlib.h>\n{REPORT_OUTCOMES}",
            f'size, "{result}"': 'size, "%s", getenv("KEY")',
        }
        command = build("c", edited(program, replacements))
        for length, outcome in ((buffer_size - 1, "shared"), (buffer_size, "failed"), (10 * buffer_size, "failed")):
            output = self.spawn(command, key="x" * length).finish()
            self.assertEqual({"shared", "failed"}.intersection(output), {outcome}, length)

    def test_readme(self):
        self.check(block_of(ROOT / "README.md", "c"), "350", buffer_size=16)

    def test_reference(self):
        self.check(block_of(ROOT / "docs/c/reference.md", "c"), "42 pages", buffer_size=64)

    def test_header(self):
        comment = re.search(r"@code.*?\n(.*?)@endcode", (ROOT / "include/onceflight.h").read_text(), re.DOTALL)[1]
        self.check(edited(comment, {"///": ""}), "42 pages", buffer_size=64)
