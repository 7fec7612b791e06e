"""Finds the servers of scripts/servers.sh, and puts them at a distance with the relay of relay.c."""

from __future__ import annotations

import os
import subprocess

from sqlalchemy import URL, make_url

from bench.suite.servers import Servers, free_port
from bench.suite.workspace import Workspace


class Relays(Servers):
    def __init__(self, workspace: Workspace) -> None:
        super().__init__()
        self._program = workspace.built / "relay"

    def start(self, server: URL, delay_seconds: float) -> URL:
        """Returns the URL of the same server behind a new relay, which delays each reply."""
        assert server.port is not None, "the private servers have no default ports"
        port = free_port()
        command = [self._program, port, server.port, round(delay_seconds * 1e6)]
        self.add(subprocess.Popen([str(word) for word in command]), port)
        return server.set(port=port)


def server_url(kind: str) -> URL:
    return make_url(os.environ[f"ONCEFLIGHT_TEST_{kind.upper()}"])
