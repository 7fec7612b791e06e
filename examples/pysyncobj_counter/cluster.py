"""Starts, stops and inspects three nodes. They share this process, and connect to each other on loopback."""

from __future__ import annotations

import socket
import sys
import threading
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

from counter import Counter
from server import Server

from onceflight import OnceflightError

NODES = (1, 2, 3)
HOST = "127.0.0.1"
TIMEOUT_SECONDS = 100  # Only a cluster that has stopped making progress reaches this timeout.
ENTRIES_AFTER_COMPACTION = 2  # PySyncObj keeps the snapshot's last two entries in the log.


class Cluster:
    def __init__(self, counter_class: type[Counter]) -> None:
        self._counter_class = counter_class
        self._resources = ExitStack()
        self._directory = Path(self._resources.enter_context(TemporaryDirectory()))
        self._addresses = {node: self._reserve_address() for node in NODES}
        self._servers: dict[int, Server] = {}
        self._ticked = threading.Condition()
        self.is_open = True
        for node in NODES:
            self.start(node)

    def close(self) -> None:
        self.is_open = False
        for node in list(self._servers):
            self.stop(node)
        self._resources.close()

    def start(self, node: int) -> None:
        peers = [self._addresses[peer] for peer in NODES if peer != node]
        server = Server(self._addresses[node], peers, self._directory / str(node), self._counter_class())
        server.raft.addOnTickCallback(self._notify)
        self._servers[node] = server

    def stop(self, node: int) -> None:
        """Stops a node, which loses everything except its files."""
        self._servers.pop(node).raft.destroy_synchronous()

    def send(self, node: int, method: str, *arguments: object) -> int | OnceflightError | None:
        """Delivers a client's request. Returns None if the client has to try again."""
        server = self._servers.get(node)
        return server.serve(method, *arguments) if server else None

    def leader(self) -> int:
        """Waits until a node is the leader."""
        leaders: list[int] = []

        def has_leader() -> bool:
            leaders.extend(node for node, server in self._servers.items() if server.is_leader())
            return bool(leaders)

        self._wait_for("an election", has_leader)
        return leaders[0]

    def compact_logs(self) -> None:
        """Replaces the log of each running node with a snapshot."""
        self._synchronize()

        def is_compacted(server: Server) -> bool:
            if server.raft.getStatus()["log_len"] <= ENTRIES_AFTER_COMPACTION:
                return True
            # An election may have appended an entry since the previous request.
            server.raft.forceLogCompaction()
            return False

        self._wait_for("the snapshots", lambda: all(map(is_compacted, self._servers.values())))

    def wait_for_snapshot(self, node: int) -> None:
        """Waits until a node that has taken no snapshot itself has received one from the leader."""
        self._wait_for("the leader's snapshot", self._servers[node].dump_file.exists)

    def agreed_value(self) -> int:
        """Returns the replicas' count. Fails if their counters or sessions differ."""
        self._synchronize()
        counters = [server.counter for server in self._servers.values()]
        states = {(counter.value, counter.sessions.snapshot()) for counter in counters}
        if len(states) != 1:
            raise RuntimeError(f"the replicas differ: {states}")
        return counters[0].value

    def _synchronize(self) -> None:
        """Waits until all running nodes have applied every committed entry."""

        def is_synchronized() -> bool:
            rafts = [server.raft for server in self._servers.values()]
            indexes = {raft.raftLastApplied for raft in rafts} | {raft.raftCommitIndex for raft in rafts}
            return len(indexes) == 1

        self._wait_for("the replication of the log", is_synchronized)

    def _wait_for(self, event: str, has_happened: Callable[[], bool]) -> None:
        with self._ticked:
            if not self._ticked.wait_for(has_happened, TIMEOUT_SECONDS):
                raise TimeoutError(f"the cluster timed out waiting for {event}")

    def _notify(self) -> None:
        with self._ticked:
            self._ticked.notify_all()

    def _reserve_address(self) -> str:
        """Returns a free address. On Linux, no other program is assigned its port while the node is stopped."""
        reservation = self._resources.enter_context(socket.socket())
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reservation.bind((HOST, 0))
        port = reservation.getsockname()[1]
        if sys.platform != "linux":
            reservation.close()  # Other systems would not let the node listen on a reserved port.
        return f"{HOST}:{port}"
