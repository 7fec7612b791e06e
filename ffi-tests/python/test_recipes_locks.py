"""Tries to get two callers into the locks of docs/stores/locks.md."""

import sqlite3
from contextlib import closing

import pytest
from recipe_programs import (
    BURST,
    PYTHON_GATE,
    PYTHON_LEASE,
    SHORT_LEASE,
    RecipeTest,
    finish_together,
    outlast_the_lease,
    private_server,
    python_command,
)
from recipe_text import before, block_of, edited

from support import PATIENCE, until

ENTERED = "has read the balance"
ACTIVE = "is active"
STANDING_BY = "standing by"

ACCOUNT_IN_A_FILE = """
from pathlib import Path

class Account:
    file = Path(os.environ["KEY"])

    def __getitem__(self, field):
        return int(self.file.read_text()) if self.file.exists() else 100

    def __setitem__(self, field, value):
        self.file.write_text(str(value))

account = Account()
"""


def service_command(url, service="billing"):
    """Returns the command of an instance that stops at the gate in each round."""
    replacements = {
        '"sqlite:locks.db"': f"{url!r}, {PYTHON_LEASE}",
        "billing": service,
        "flush=True)": f"flush=True); {PYTHON_GATE}",
    }
    program = edited(block_of("stores/locks.md", "python", "# service.py"), replacements)
    return [*python_command(program), "this instance"]


class LockTest(RecipeTest):
    def stall(self, worker):
        """Suspends the worker between two heartbeats, because during one it holds SQLite's write lock."""
        with closing(sqlite3.connect(self.folder / "locks.db", timeout=PATIENCE)) as connection:
            connection.execute("BEGIN IMMEDIATE")
            worker.suspend()


class Withdrawals(LockTest):
    def withdraw(self, amount, account="account 7", **options):
        definitions = before(block_of("stores/locks.md", "python", "def withdraw"), "with ThreadPoolExecutor")
        replacements = {
            'locks.db"': f'locks.db", {PYTHON_LEASE}',
            '"account 7"': 'os.environ["KEY"]',
            'account = {"balance": 100}': ACCOUNT_IN_A_FILE,
            "time.sleep(0.01)": f"print({ENTERED!r}); {PYTHON_GATE}",
        }
        program = edited(definitions, replacements) + f"print(withdraw({amount}))"
        return self.spawn(python_command(program), account, **options)

    def balance(self, account="account 7"):
        return int((self.folder / account).read_text())

    @pytest.mark.nightly
    def test_equal_withdrawals_of_several_processes_all_run(self):
        outputs = finish_together([self.withdraw(40) for _ in range(3)])
        self.assertEqual(sorted(output[-1] for output in outputs), ["paid", "paid", "rejected"])
        self.assertEqual(self.balance(), 20)

    @pytest.mark.nightly
    def test_a_failure_releases_the_lock(self):
        failing = self.withdraw(40, lease=10 * PATIENCE).wait_for(ENTERED)
        waiting = self.withdraw(30)
        self.assertEqual(failing.send("raise OSError").finish()[-1], "OSError")
        self.assertEqual((waiting.finish()[-1], self.balance()), ("paid", 70))

    @pytest.mark.nightly
    def test_slow_work_keeps_the_lock(self):
        slow = self.withdraw(70, lease=SHORT_LEASE).wait_for(ENTERED)
        waiting = self.withdraw(60)
        outlast_the_lease()
        self.assertEqual(waiting.count(ENTERED), 0)
        self.assertEqual((slow.finish()[-1], waiting.finish()[-1], self.balance()), ("paid", "rejected", 30))

    @pytest.mark.nightly
    def test_the_next_caller_enters_after_a_crash(self):
        self.withdraw(70, lease=SHORT_LEASE).wait_for(ENTERED).kill()
        self.assertEqual((self.withdraw(60).finish()[-1], self.balance()), ("paid", 40))

    @pytest.mark.nightly
    def test_a_stalled_holder_does_not_overwrite_the_balance(self):
        stalled = self.withdraw(70, lease=SHORT_LEASE).wait_for(ENTERED)
        self.stall(stalled)
        self.assertEqual(self.withdraw(60).finish()[-1], "paid")
        stalled.resume()
        self.assertNotIn("paid", stalled.finish())
        self.assertEqual(self.balance(), 40)

    @pytest.mark.nightly
    def test_a_burst_of_accounts_is_served_at_the_same_time(self):
        accounts = [f"account {number}" for number in range(BURST)]
        outputs = finish_together([self.withdraw(40, account).wait_for(ENTERED) for account in accounts])
        self.assertEqual(outputs, [[ENTERED, "paid"]] * BURST)
        self.assertEqual([self.balance(account) for account in accounts], [60] * BURST)


class Election(LockTest):
    def instance(self, service="billing", **options):
        return self.spawn(service_command("sqlite:locks.db", service), **options)

    def test_a_stalled_instance_becomes_the_standby(self):
        first = self.instance(lease=SHORT_LEASE).wait_for(ACTIVE)
        self.stall(first)
        second = self.instance().wait_for(ACTIVE)
        first.resume()
        first.send("pass")
        until(lambda: first.count(STANDING_BY) or first.count(ACTIVE) > 1, "the end of the stalled round")
        self.assertEqual(first.count(ACTIVE), 1)
        second.open_gate()
        second.process.terminate()
        first.wait_for(ACTIVE, count=2)

    @pytest.mark.nightly
    def test_each_service_has_an_active_instance(self):
        for service in ("billing", "shipping"):
            self.instance(service).wait_for(ACTIVE)

    @pytest.mark.nightly
    def test_an_instance_that_fails_or_is_stopped_releases_the_lock(self):
        failing = self.instance(lease=10 * PATIENCE).wait_for(ACTIVE)
        standby = self.instance(lease=10 * PATIENCE)
        self.assertEqual(failing.send("raise OSError").finish()[-1], "OSError")
        standby.wait_for(ACTIVE).open_gate()
        standby.process.terminate()
        self.instance().wait_for(ACTIVE)

    @pytest.mark.nightly
    def test_a_standby_waits_for_a_slow_round_and_takes_over_after_a_crash(self):
        active = self.instance(lease=SHORT_LEASE).wait_for(ACTIVE)
        standby = self.instance()
        outlast_the_lease()
        active.send("pass").wait_for(ACTIVE, count=2)
        self.assertEqual(standby.count(ACTIVE), 0)
        active.kill()
        standby.wait_for(ACTIVE)


@pytest.mark.nightly
class ElectionDuringAnOutage(RecipeTest):
    def test_one_instance_is_active_after_the_store_has_restarted(self):
        for kind in ("redis", "postgres"):
            with self.subTest(kind), private_server(kind) as (url, control):
                self.check(url, control)

    def check(self, url, control):
        command = service_command(url)
        active = self.spawn(command, lease=SHORT_LEASE).wait_for(ACTIVE)
        standby = self.spawn(command, lease=SHORT_LEASE)

        def rounds():
            return active.count(ACTIVE) + standby.count(ACTIVE)

        control("kill")
        active.send("pass").wait_for(STANDING_BY)
        standby.wait_for(STANDING_BY)
        self.assertEqual(rounds(), 1)

        control("start")
        until(lambda: rounds() > 1, "a round after the restart")
        outlast_the_lease()
        self.assertEqual(rounds(), 2)

        elected, waiting = (standby, active) if standby.count(ACTIVE) else (active, standby)
        elected.kill()
        until(lambda: rounds() == 3, "the takeover by the other instance")
        waiting.kill()
