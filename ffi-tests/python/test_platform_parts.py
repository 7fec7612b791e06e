"""Tests the parts of the package that have a separate implementation on Windows."""

import asyncio
import os
import subprocess
import unittest

from onceflight import Table
from onceflight._once import leases

from stores import Sqlite
from support import PATIENCE, python

LEADER = """
import logging, sys
from types import SimpleNamespace
from onceflight._once.leases import Lease

database = SimpleNamespace(file=sys.argv[1], log=logging.getLogger())
lease = Lease(Lease, "view", database, [SimpleNamespace(epoch=7)])
print("locked")
sys.stdin.readline()
lease.end()
print("ended")
sys.stdin.readline()
"""


class LockFiles(Sqlite, unittest.TestCase):
    def start_leader(self):
        leader = python("-c", LEADER, self.path, stdin=subprocess.PIPE)
        self.addCleanup(leader.communicate)
        self.addCleanup(leader.kill)
        self.assertEqual(leader.stdout.readline(), "locked\n")
        # Looking at the lock must not release it.
        self.assertTrue(leases.is_locked(self.path, 7))
        self.assertTrue(leases.is_locked(self.path, 7))
        self.assertFalse(leases.is_locked(self.path, 8))
        return leader

    def test_a_leader_that_ends_removes_its_file(self):
        leader = self.start_leader()
        print(file=leader.stdin, flush=True)
        self.assertEqual(leader.stdout.readline(), "ended\n")
        self.assertEqual(os.listdir(os.path.dirname(self.path)), [])

    def test_a_killed_leader_releases_its_lock(self):
        leader = self.start_leader()
        leader.kill()
        leader.wait()
        self.assertFalse(leases.is_locked(self.path, 7))
        self.assertEqual(os.listdir(os.path.dirname(self.path)), [])


class DefaultEventLoop(unittest.TestCase):
    async def follow(self, table, key, before_completion):
        """Waits for a key that this task leads, and calls `before_completion` while a follower is waiting."""
        lead = table.begin(key)
        follower = asyncio.ensure_future(table.aio.begin(key))
        while table.stats().waiting != 1:
            await asyncio.sleep(0)
        await before_completion(follower)
        lead.complete(b"result")
        response = await asyncio.wait_for(follower, PATIENCE)
        self.assertEqual(response.data, b"result")

    def test_an_idle_table_leaves_no_task_behind(self):
        async def main():
            with Table() as table:
                for key in "abc":
                    await self.follow(table, key, lambda follower: asyncio.sleep(0))
                others = asyncio.all_tasks() - {asyncio.current_task()}
                await asyncio.wait_for(asyncio.gather(*others, return_exceptions=True), PATIENCE)

        asyncio.run(main())

    def test_a_follower_is_woken_after_all_other_tasks_were_cancelled(self):
        async def cancel_others(follower):
            others = asyncio.all_tasks() - {asyncio.current_task(), follower}
            for task in others:
                task.cancel()
            await asyncio.gather(*others, return_exceptions=True)

        with Table() as table:
            asyncio.run(self.follow(table, "key", cancel_others))
