"""Tests that a Django site without duplicates behaves as it does without onceflight. django_host.py is the site."""

import json
import sys
import unittest
from pathlib import Path

import pytest

from onceflight._once.naming import NO_USER

from support import PATIENCE, python

SITE = Path(__file__).with_name("django_host.py")
FIRST_CASE_WITHOUT_USER = "wsgi, autocommit, plain, wrong token"


def expected_hooks(case, hooks):
    """Applies the differences that the manual lists to the hooks of the site without onceflight."""
    _, _, style, name = case.split(", ")
    hooks = list(hooks)
    has_transaction = style == "lock"  # Only a repeatable view commits together with its response.
    if has_transaction and "on_commit" in hooks and "process_template_response" in hooks:
        hooks.remove("on_commit")
        hooks.insert(hooks.index("process_template_response") + 1, "on_commit")
    if name == "fail" and style != "lock":  # Only the view with a lock is repeatable.
        unknown = f"log onceflight.django: POST /{style}/form/fail, user 1: the outcome is unknown"
        hooks.insert(hooks.index("process_response 500 for ada"), unknown)
    if case == FIRST_CASE_WITHOUT_USER:
        hooks.insert(hooks.index("process_template_response"), f"log onceflight: {NO_USER % ('POST', '/plain/api')}")
    return hooks


class Host(unittest.TestCase):
    maxDiff = None

    def run_site(self, *arguments):
        process = python(str(SITE), *arguments, program=sys.executable)
        self.addCleanup(process.kill)
        output, errors = process.communicate(timeout=10 * PATIENCE)
        self.assertEqual(process.returncode, 0, errors)
        return json.loads(output)

    def compare(self, *arguments):
        """Compares the site with and without onceflight, and returns the observations with it."""
        bare = self.run_site(*arguments)
        protected = self.run_site("onceflight", *arguments)
        for case, expected in bare["observations"].items():
            with self.subTest(case):
                if "hooks" in expected:
                    expected["hooks"] = expected_hooks(case, expected["hooks"])
                self.assertEqual(protected["observations"][case], expected)
        # Each retry is described by its status and the number of rows that it wrote.
        self.assertEqual((bare["retries"], protected["retries"]), ([[201, 1]] * 6, [[201, 0]] * 6))
        return protected["observations"]

    def test_responses_rows_users_and_hooks_are_the_same(self):
        observations = self.compare()
        statuses = {observation["status"] for observation in observations.values()}
        self.assertEqual(statuses, {200, 201, 302, 400, 403, 429, 500})

    @pytest.mark.nightly
    def test_they_are_the_same_beside_sentry_opentelemetry_and_oauth(self):
        observations = self.compare("integrations")
        sentry = observations.pop("sentry")
        spans = observations.pop("opentelemetry")["spans"]
        self.assertEqual((len(sentry["requests"]), len(spans)), (len(observations), len(observations)))
        self.assertIn(["ValueError", "/once/form/{how}", "1"], sentry["errors"])


if __name__ == "__main__":
    unittest.main()
