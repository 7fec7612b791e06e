"""Tests the parts of the package that have a separate implementation on Windows or macOS."""

import asyncio
import os
import socket
import stat
import subprocess
import sys
import time
import unittest

from onceflight import StoreFailed, Table
from onceflight._common import clock
from onceflight._once import leases
from onceflight._table.event_pump import _SocketReader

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

    def test_a_lock_is_seen_without_permission_to_remove_its_file(self):
        self.start_leader()
        lock_file = f"{self.path}-onceflight-7"
        os.chmod(lock_file, stat.S_IREAD)
        self.addCleanup(os.chmod, lock_file, stat.S_IREAD | stat.S_IWRITE)
        self.assertTrue(leases.is_locked(self.path, 7))


class SqlitePaths(Sqlite, unittest.TestCase):
    def test_a_file_with_a_second_name_is_rejected(self):
        self.table().close()
        os.link(self.path, f"{self.path}.link")
        with self.assertRaisesRegex(StoreFailed, "hard link"):
            Table(f"{self.url}.link")

    def test_a_name_outside_the_code_page_is_kept(self):
        path = os.path.join(os.path.dirname(self.path), "ключи 鍵.db")
        with Table(f"sqlite:{path}") as table:
            self.assertEqual(table.run("k", lambda: 1), 1)
        self.assertIn("ключи 鍵.db", os.listdir(os.path.dirname(path)))

    @unittest.skipUnless(sys.platform == "win32", "only Windows has verbatim paths")
    def test_a_verbatim_path_names_the_same_file(self):
        with Table(f"sqlite:\\\\?\\{self.path}") as table:
            table.run("k", lambda: 1)
        self.assertEqual(self.table().run("k", self.fail), 1)


class Clocks(unittest.TestCase):
    def test_the_wall_clock_is_the_unix_time(self):
        before, wall, after = time.time(), clock.wall(), time.time()
        self.assertTrue(before - 1 < wall < after + 1, (before, wall, after))

    def test_both_clocks_resolve_less_than_a_millisecond(self):
        def step(read):
            start = read()
            while (later := read()) == start:
                pass
            return later - start

        for read in clock.now, clock.wall:
            self.assertTrue(any(step(read) < 0.0005 for _ in range(1000)), read)

    def test_the_package_works_without_clock_gettime(self):
        program = (
            "import time; vars(time).pop('clock_gettime', None); import onceflight;"
            "print(onceflight.Table(completed_ttl=60).run('k', lambda: 7))"
        )
        with python("-c", program) as child:
            self.assertEqual(child.communicate(timeout=PATIENCE), ("7\n", ""))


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

    def test_a_signal_is_not_lost_with_a_cancelled_read(self):
        async def main(queue):
            reader, drained = _SocketReader(queue.fileno()), asyncio.Event()
            queue.send(b"!")
            reader.start(asyncio.get_running_loop(), drained.set)
            await asyncio.sleep(0)  # The read consumes the byte, but its callback has not run yet.
            reader.start(asyncio.get_running_loop(), drained.set)
            await asyncio.wait_for(drained.wait(), PATIENCE)
            reader.stop()

        with socket.socket(type=socket.SOCK_DGRAM) as queue:
            queue.bind(("127.0.0.1", 0))
            queue.connect(queue.getsockname())
            asyncio.run(main(queue))

    def test_a_stopped_read_does_not_fail_a_program_that_gathers_all_tasks(self):
        async def main(queue, has_started):
            reader = _SocketReader(queue.fileno())
            reader.start(asyncio.get_running_loop(), lambda: None)
            if has_started:
                await asyncio.sleep(0)
            reader.stop()
            others = asyncio.all_tasks() - {asyncio.current_task()}
            return await asyncio.wait_for(asyncio.gather(*others, return_exceptions=True), PATIENCE)

        for has_started in False, True:
            with self.subTest(has_started=has_started), socket.socket(type=socket.SOCK_DGRAM) as queue:
                queue.bind(("127.0.0.1", 0))
                self.assertEqual(asyncio.run(main(queue, has_started)), [None])
