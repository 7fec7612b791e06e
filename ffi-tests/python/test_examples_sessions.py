"""Tries to stop the replicas of the session examples, or to make them apply an entry twice."""

import runpy
import sqlite3
from contextlib import closing

from recipe_builds import build
from recipe_programs import BURST, BURST_KEYS, PYTHON_GATE, RecipeTest, python_command
from recipe_text import EXAMPLES, edited, example

LONG_NAME = "x" * 300
UPDATED = "the account is updated"


class ReplicatedBank(RecipeTest):
    def run_bank(self, replacements):
        bank = self.spawn(build("c", edited(example("c/replicated_bank.c"), replacements)))
        return "".join(bank.finish())

    def run_with_entries(self, *entries):
        """Runs the bank with further entries in the part of the log that both replicas apply."""
        added = "".join(f"{{1110, {entry}}}," for entry in entries)
        return self.run_bank({"alice, bob;": "alice, bob, carol;", "{1120,": added + "{1120,"})

    def test_a_long_name_is_rejected_and_the_log_continues(self):
        output = self.run_with_entries(
            f'"{LONG_NAME}", REGISTER, "77c1", &carol, 0, 0, 0, 0',
            f'"{LONG_NAME}", DEPOSIT, NULL, &carol, 1, 0, 0, 5',
        )
        self.assertIn("3 rejected; balances 105 and 940; replicas agree", output)

    def test_numbers_out_of_range_change_no_balance(self):
        output = self.run_with_entries(
            '"carol", REGISTER, "77c1", &carol, 0, 0, 0, 0',
            '"carol", DEPOSIT, NULL, &carol, 1, 0, INT32_MAX, 5',
            '"carol", DEPOSIT, NULL, &carol, 2, 0, -1, 5',
            '"carol", DEPOSIT, NULL, &carol, 3, 0, 0, INT64_MAX',
        )
        self.assertIn("balances 105 and 940; replicas agree", output)

    def test_a_broken_replica_stops_instead_of_skipping_entries(self):
        output = self.run_bank({"apply(&late,": "late.sessions = NULL; apply(&late,"})
        self.assertIn("begin: ONCEFLIGHT_E_NULL", output)


class SessionsInSqlite(RecipeTest):
    def start(self):
        replacements = {
            "from __future__ import annotations": "",
            '":memory:"': '"bank.db"',
            'return b"deposited"': f'print({UPDATED!r}); {PYTHON_GATE}; return b"deposited"',
        }
        return self.spawn(python_command(edited(example("python/sessions_in_sqlite.py"), replacements)))

    def query(self, select):
        with closing(sqlite3.connect(self.folder / "bank.db")) as db:
            return db.execute(select).fetchone()[0]

    def test_a_restart_repeats_no_deposit(self):
        self.start().finish()
        self.assertEqual(self.start().finish(), ["deposited again", "deposited again", "100 cents"])
        self.assertEqual(self.query("SELECT log_index FROM applied"), self.query("SELECT max(log_index) FROM log"))

    def test_an_entry_that_is_interrupted_halfway_is_applied_once_after_a_restart(self):
        self.start().wait_for(UPDATED).kill()
        self.start().wait_for(UPDATED).send("import onceflight; raise onceflight.StoreFailed('down')").finish()
        self.assertEqual(self.query("SELECT cents FROM accounts"), 0)
        self.assertEqual(self.start().finish(), [UPDATED, "deposited again", "deposited again", "100 cents"])

    def test_many_clients_are_served_after_rejected_entries(self):
        program = runpy.run_path(str(EXAMPLES / "python/sessions_in_sqlite.py"))
        submit = program["submit"]
        with closing(sqlite3.connect(":memory:")) as db:
            db.executescript(program["SCHEMA"])
            submit(db, client=LONG_NAME, nonce="a nonce", now_ms=0)
            submit(db, client="unregistered", incarnation=7, seq=1, now_ms=0)
            submit(db, client="negative", incarnation=0, seq=-1, now_ms=0)
            for client in 2 * BURST_KEYS:
                incarnation = submit(db, client=client, nonce="a nonce", now_ms=0)
                submit(db, client=client, incarnation=incarnation, seq=1, now_ms=0)
            self.assertEqual(db.execute("SELECT cents FROM accounts").fetchall(), [(100 * BURST,)])
