"""Gives a follower to the program in docs/other-languages.md that uses only ctypes."""

import unittest
from unittest import mock

from recipe_text import block_of

from capi import Thread, until_waiting


class OnlyCtypes(unittest.TestCase):
    def setUp(self):
        self.recipe = {"print": mock.Mock()}
        exec(block_of("other-languages.md", "python"), self.recipe)

    def lead(self, outcome):
        """Runs work that returns or raises the outcome as soon as `self.follower` waits for it."""

        def work():
            self.follower = Thread(self.recipe["once"], b"tea", lambda: b"the second execution")
            until_waiting(self.recipe["table"], 1)
            if isinstance(outcome, Exception):
                raise outcome
            return outcome

        return self.recipe["once"](b"tea", work)

    def test_the_follower_receives_the_same_bytes(self):
        for result in (b"3\x0050", b""):
            self.assertEqual((self.lead(result), self.follower.result()), (result, result))

    def test_the_follower_repeats_failed_work(self):
        self.assertRaises(OSError, self.lead, OSError())
        self.assertEqual(self.follower.result(), b"the second execution")

    def test_a_result_that_cannot_be_shared_does_not_repeat_the_work(self):
        for result in ("350", None):
            self.assertEqual(self.lead(result), result)
            self.assertRaises(RuntimeError, self.follower.result)
