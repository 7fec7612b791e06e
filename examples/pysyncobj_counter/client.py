"""A client registers once, numbers its requests, and reuses the number for every retry."""

from __future__ import annotations

import secrets
import time

from cluster import NODES, Cluster

from onceflight import OnceflightError

BACKOFF_SECONDS = 0.05


class Client:
    def __init__(self, cluster: Cluster, name: str) -> None:
        self._cluster = cluster
        self._name = name
        # A new nonce tells the cluster that this client's numbers begin at 1 again.
        self._incarnation = self._call("register", name, secrets.token_bytes(16))
        self.seq = 0

    def increment(self) -> int:
        """Increments the counter, and returns its new value."""
        self.seq += 1
        return self.send(self.seq)

    def send(self, seq: int) -> int:
        """Sends the increment with this number, which may have been sent before."""
        return self._call("increment", self._name, self._incarnation, seq)

    def _call(self, method: str, *arguments: object) -> int:
        """Sends a request to one node after another, until one responds. An attempt without a response may still
        reach the log, so the log can contain the request several times.
        """
        while self._cluster.is_open:
            for node in NODES:
                response = self._cluster.send(node, method, *arguments)
                if isinstance(response, OnceflightError):
                    raise response
                if response is not None:
                    return response
            time.sleep(BACKOFF_SECONDS)
        raise ConnectionError("the cluster has shut down")
