"""A counter on a three-node PySyncObj cluster that executes each increment once, although clients retry and nodes
fail. The program checks its own result.

    pip install ./python pysyncobj
    python examples/pysyncobj_counter/main.py

The session code is in counter.py, server.py and client.py.
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

from cluster import NODES, Cluster
from counter import Counter
from pysyncobj import replicated

from client import Client
from onceflight import SeqStale

CONCURRENT_INCREMENTS = 10  # This many increments are sent during each failure.


class CounterWithoutSessions(Counter):
    """This class exists only to show what goes wrong without sessions."""

    @replicated
    def increment(self, client: str, incarnation: int, seq: int, now_ms: int) -> int:
        self.value += 1
        return self.value


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--without-sessions", action="store_true", help="execute retries again, so the check fails")
    use_sessions = not parser.parse_args().without_sessions
    counter_class = Counter if use_sessions else CounterWithoutSessions
    # The cluster closes first, so that a client which is still retrying ends, and its thread can be joined.
    with ThreadPoolExecutor() as threads, closing(Cluster(counter_class)) as cluster:
        run(cluster, threads, use_sessions)


def run(cluster: Cluster, threads: ThreadPoolExecutor, use_sessions: bool) -> None:
    ann = Client(cluster, "ann")
    bob = Client(cluster, "bob")

    def increment_during(failure: Callable[[], None]) -> None:
        increments = threads.submit(lambda: [bob.increment() for _ in range(CONCURRENT_INCREMENTS)])
        failure()
        increments.result()

    def check_retry(failure: str, first: int) -> None:
        retry = ann.send(ann.seq)
        print(f"request {ann.seq} got {first}, and its retry after {failure} got {retry}")
        if use_sessions and retry != first:
            sys.exit("the retry got another response")

    # Before each failure, Ann sends an increment. Afterwards she retries it, as if the response had been lost. Bob
    # keeps sending increments during the failure.
    first = ann.increment()
    old_leader = cluster.leader()
    increment_during(lambda: cluster.stop(old_leader))
    check_retry("a lost leader", first)

    # The old leader can learn of this increment only from a snapshot.
    first = ann.increment()
    cluster.compact_logs()
    increment_during(lambda: cluster.start(old_leader))
    cluster.wait_for_snapshot(old_leader)
    check_retry("an installed snapshot", first)
    cluster.agreed_value()

    first = ann.increment()
    cluster.compact_logs()
    increment_during(lambda: restart_all(cluster))
    check_retry("a full restart", first)

    # Ann has acknowledged her first response, so the table rejects this request.
    try:
        print(f"a delayed copy of request 1 got {ann.send(1)}")
    except SeqStale:
        print("a delayed copy of request 1 got SeqStale")

    increments = ann.seq + bob.seq
    value = cluster.agreed_value()
    print(f"{increments} increments were sent, and every replica has counted {value}")
    if value != increments:
        sys.exit("the count is wrong")


def restart_all(cluster: Cluster) -> None:
    for node in NODES:
        cluster.stop(node)
    for node in NODES:
        cluster.start(node)


if __name__ == "__main__":
    main()
