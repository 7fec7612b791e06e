"""Tests a fork while SQLite maps a file. A child that inherited the mapping would keep the file locked."""

import os
import subprocess
import sys
import unittest
from unittest import mock

from stores import PATIENCE, Sqlite
from support import python

# This library makes another thread fork just before the mapping is excluded from forks. That fork should block, so the
# wait for it has a timeout. A slow machine can only hide the fault.
FORK_IN_MADVISE = r"""
#define _GNU_SOURCE
#include <pthread.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

static pthread_t thread;
static int has_started, has_joined, status = -1;

static void *fork_and_probe(void *mapping)
{
    pid_t child = fork();
    if (child == 0)
        _exit(msync(mapping, 1, MS_ASYNC) == 0);
    waitpid(child, &status, 0);
    return NULL;
}

int madvise(void *mapping, size_t length, int advice)
{
    if (advice == MADV_DONTFORK && !has_started) {
        struct timespec deadline;
        clock_gettime(CLOCK_REALTIME, &deadline);
        deadline.tv_sec += 1;
        has_started = pthread_create(&thread, NULL, fork_and_probe, mapping) == 0;
        has_joined = pthread_timedjoin_np(thread, NULL, &deadline) == 0;
    }
    return syscall(SYS_madvise, mapping, length, advice);
}

int child_status(void)
{
    if (has_started && !has_joined)
        pthread_join(thread, NULL);
    return status;
}
"""

PROGRAM = f"""
import ctypes, sys
from onceflight import Table

table = Table(sys.argv[1], store_timeout={PATIENCE})
table.run("k", lambda: 1)
print(ctypes.CDLL(None).child_status())
"""


@unittest.skipUnless(sys.platform == "linux", "needs LD_PRELOAD")
class ForkDuringMapping(Sqlite, unittest.TestCase):
    def test_child_does_not_inherit_the_mapping(self):
        library = os.path.join(os.path.dirname(self.path), "fork.so")
        command = ["gcc", "-shared", "-fPIC", "-pthread", "-xc", "-", "-o", library]
        subprocess.run(command, input=FORK_IN_MADVISE, text=True, check=True)
        with mock.patch.dict(os.environ, LD_PRELOAD=library), python("-c", PROGRAM, self.url) as program:
            self.assertEqual(program.communicate(timeout=PATIENCE), ("0\n", ""))
