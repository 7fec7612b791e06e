"""Tests that the C library, and therefore Python, can connect to a store over TLS."""

from __future__ import annotations

import socket
import subprocess
import tempfile
import time
import unittest
from pathlib import Path

from support import onceflight

KEY = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2".split()


def certificate(directory: Path, name: str, *options: str) -> tuple[Path, Path]:
    """Creates a certificate, and returns its path and that of its key."""
    files = directory / f"{name}.crt", directory / f"{name}.key"
    command = ["openssl", "req", "-x509", *KEY, "-subj", f"/CN={name}", "-out", files[0], "-keyout", files[1], *options]
    subprocess.run(command, check=True, capture_output=True)
    return files


class Tls(unittest.TestCase):
    def setUp(self) -> None:
        temporary = tempfile.TemporaryDirectory()
        self.addCleanup(temporary.cleanup)
        directory = Path(temporary.name)
        self.ca, ca_key = certificate(directory, "ca")
        signed = ["-CA", str(self.ca), "-CAkey", str(ca_key), "-addext", "basicConstraints=CA:FALSE"]
        own, key = certificate(directory, "server", *signed, "-addext", "subjectAltName=DNS:localhost")
        with socket.create_server(("127.0.0.1", 0)) as free:
            self.port = free.getsockname()[1]
        command = ["redis-server", "--port", "0", "--tls-port", str(self.port), "--bind", "127.0.0.1", "--save", ""]
        command += ["--tls-cert-file", str(own), "--tls-key-file", str(key), "--tls-auth-clients", "no"]
        server = subprocess.Popen([*command, "--dir", str(directory)], stdout=subprocess.DEVNULL)
        self.addCleanup(server.wait)
        self.addCleanup(server.kill)
        while True:
            try:
                socket.create_connection(("127.0.0.1", self.port)).close()
                return
            except ConnectionRefusedError:
                self.assertIsNone(server.poll(), "the server has exited")
                time.sleep(0.01)

    def test_redis_connects_only_with_a_trusted_certificate(self) -> None:
        url = f"rediss://localhost:{self.port}"
        with self.assertRaisesRegex(onceflight.OnceflightError, "sslrootcert"):
            onceflight.Table(url)
        table = onceflight.Table(f"{url}?sslrootcert={self.ca}")
        for _ in range(2):
            self.assertEqual(table.run("k", lambda: "done"), "done")


if __name__ == "__main__":
    unittest.main()
