"""Dumps a store to a file in stored/, and loads that file into an empty store.

Many records expire, some after a period that no option extends. So a dump notes when it was written, and loading it
shifts every timestamp as if it had been written `AGE` seconds ago. A fixture therefore never expires.
"""

from __future__ import annotations

import json
import os
import re
import socket
import sqlite3
import struct
import subprocess
import time
import traceback
import uuid
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, NoReturn
from urllib.parse import urlsplit

STORED = Path(__file__).resolve().parent.parent / "stored"
DAY = 86400
AGE = 3600
"""Longer than every lease in the fixtures, and shorter than a day."""
CRASHED = 99


def crash(*_: object, **__: object) -> NoReturn:
    """Ends the process without any cleanup, as SIGKILL does."""
    os._exit(CRASHED)


def in_child(function: Callable[[], object], *, crashes: bool = False) -> None:
    """Calls the function in a fork, so that the parent never opens a store."""
    if (child := os.fork()) == 0:
        try:
            function()
        except BaseException:
            traceback.print_exc()
            os._exit(1)
        os._exit(0)
    code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    assert code == (CRASHED if crashes else 0), f"the writer exited with {code}"


def output_of(*command: str, input: str = "") -> str:
    return subprocess.run(command, input=input, stdout=subprocess.PIPE, text=True, check=True).stdout


class Store:
    """An empty store of its own. Those on servers last until `scripts/servers.sh` stops the servers."""

    suffix: str
    url: str

    def dump(self) -> str:
        raise NotImplementedError

    def restore(self, dump: str, shift_ms: int) -> None:
        raise NotImplementedError

    def save(self, name: str, **notes: object) -> None:
        """Writes a fixture. `load` returns the notes."""
        header = {"written_ms": int(time.time() * 1000), **notes}
        (STORED / f"{name}.{self.suffix}").write_text(f"-- {json.dumps(header)}\n{self.dump()}")

    def load(self, name: str, age: float = AGE) -> dict[str, Any]:
        header, _, dump = (STORED / f"{name}.{self.suffix}").read_text().partition("\n")
        self.notes: dict[str, Any] = json.loads(header.removeprefix("-- "))
        self.restore(dump, int((time.time() - age) * 1000) - self.notes["written_ms"])
        return self.notes

    def close(self) -> None:
        pass


class Sqlite(Store):
    """Records also have times on the clock of the boot that wrote them. By default, that boot has ended."""

    suffix = "sqlite.sql"

    def __init__(self, *, same_boot: bool = False) -> None:
        self.directory, self.same_boot = TemporaryDirectory(), same_boot
        self.path = f"{self.directory.name}/stored.db"
        self.url, self.sqlalchemy_url = f"sqlite:{self.path}", f"sqlite:///{self.path}"

    def save(self, name: str, **notes: object) -> None:
        super().save(name, uptime_ns=time.clock_gettime_ns(time.CLOCK_BOOTTIME), **notes)

    def dump(self) -> str:
        with closing(sqlite3.connect(self.path)) as database:
            return "".join(f"{statement}\n" for statement in database.iterdump())

    def restore(self, dump: str, shift_ms: int) -> None:
        boot, uptime = b"an earlier boot.", 600 * 10**9
        if self.same_boot:
            boot = uuid.UUID(Path("/proc/sys/kernel/random/boot_id").read_text().strip()).bytes
            uptime = time.clock_gettime_ns(time.CLOCK_BOOTTIME)
        # A negative `lease_until` is the time at which the lead was abandoned. In a record that is in progress,
        # `expires - keep` is the end of the lease on the wall clock, even if the record never expires.
        shift = """UPDATE onceflight_records SET boot = :boot,
            expires = expires + iif(expires < 1 << 53 OR state = 1, :wall, 0),
            lease_until = iif(lease_until < 0, -1, lease_until > 0) * max(1, abs(lease_until) + :uptime)"""
        with closing(sqlite3.connect(self.path, isolation_level=None)) as database:
            database.executescript(dump)
            database.execute(shift, {"boot": boot, "wall": shift_ms, "uptime": uptime - self.notes["uptime_ns"]})

    def close(self) -> None:
        self.directory.cleanup()


class Postgres(Store):
    suffix = "postgres.sql"

    def __init__(self) -> None:
        self.url, name = os.environ["ONCEFLIGHT_TEST_POSTGRES"], f"released_{uuid.uuid4().hex}"
        self.execute(f"CREATE DATABASE {name}")
        self.url = f"{self.url.rpartition('/')[0]}/{name}"
        self.sqlalchemy_url = self.url.replace("postgres:", "postgresql+psycopg:", 1)

    def execute(self, script: str) -> str:
        return output_of("psql", "-qX", "-v", "ON_ERROR_STOP=1", self.url, input=script)

    def dump(self) -> str:
        text = output_of("pg_dump", "--inserts", "--no-owner", "--no-privileges", self.url)
        return re.sub(r"^(--.*|SET .*|\\.*|SELECT pg_catalog.set_config.*|)\n", "", text, flags=re.M)

    def restore(self, dump: str, shift_ms: int) -> None:
        columns = ("lease_until", "expires_at", "created_at")
        shifts = ", ".join(f"{column} = {column} + interval '1 ms' * {shift_ms}" for column in columns)
        self.execute(f"{dump}UPDATE onceflight_records SET {shifts};")


class Mysql(Store):
    suffix = "mysql.sql"

    def __init__(self) -> None:
        server, name = os.environ["ONCEFLIGHT_TEST_MYSQL"], f"released_{uuid.uuid4().hex}"
        self.url = server
        self.execute(f"CREATE DATABASE {name}")
        self.url = self.sqlalchemy_url = f"{server.rpartition('/')[0]}/{name}"

    def execute(self, script: str) -> str:
        url = urlsplit(self.url)
        server = [f"--host={url.hostname}", f"--port={url.port}", f"--user={url.username}", url.path[1:]]
        return output_of("mariadb", "--no-defaults", "--comments", "-NBr", *server, input=script)

    def dump(self) -> str:
        """The package with mariadb-dump is not among the tests' requirements."""
        text = ""
        for table in self.execute("SHOW TABLES").split():
            text += self.execute(f"SHOW CREATE TABLE {table}").partition("\t")[2].strip() + ";\n"
            columns = [line.split("\t")[:2] for line in self.execute(f"SHOW COLUMNS FROM {table}").splitlines()]
            literals = ", ".join(
                f"ifnull(concat('x''', hex(`{name}`), ''''), 'NULL')"
                if re.search("binary|blob", kind)
                else f"quote(`{name}`)"
                for name, kind in columns
            )
            rows = self.execute(f"SELECT concat_ws(',', {literals}) FROM {table}").splitlines()
            text += "".join(f"INSERT INTO {table} VALUES ({row});\n" for row in rows)
        _, mode, rest = self.execute("SHOW CREATE PROCEDURE onceflight_claim").split("\t", 2)
        procedure = re.sub(r"DEFINER=\S+ ", "", rest.rsplit("\t", 3)[0], count=1)
        return f"{text}SET sql_mode = '{mode}';\nDELIMITER $$\n{procedure}$$\nDELIMITER ;\n"

    def restore(self, dump: str, shift_ms: int) -> None:
        shift = shift_ms * 1000
        shifts = ", ".join(f"{it} = {it} + if({it} < 1 << 62, {shift}, 0)" for it in ("lease_until", "expires_at"))
        created = f"created_at = created_at + INTERVAL {shift} MICROSECOND"
        self.execute(f"{dump}UPDATE onceflight_records SET {shifts}, {created};")


class Redis(Store):
    """With `?scopes=index`. Each line of a dump is a key, its time to live, and a string or a sorted set."""

    suffix = "redis.jsonl"
    variable = "ONCEFLIGHT_TEST_REDIS"
    LEASE_END = struct.Struct("<q")
    LEASE_END_OFFSET = 47

    def __init__(self) -> None:
        server = os.environ[self.variable]
        self.prefix = f"released-{uuid.uuid4().hex}".encode()
        self.url = f"{server}?prefix={self.prefix.decode()}&scopes=index"
        self.addresses = urlsplit(server).netloc.split(",")

    def call(self, address: str, *words: bytes | str | int) -> Any:
        host, _, port = address.rpartition(":")
        parts = [word if isinstance(word, bytes) else str(word).encode() for word in words]

        def read() -> Any:
            line = replies.readline().rstrip()
            kind, text = line[:1], line[1:].decode()
            if kind == b"-":
                assert text.startswith("MOVED "), text
                return self.call(text.split()[2], *words)
            if kind == b"*":
                return [read() for _ in range(int(text))]
            if kind == b"$":
                return replies.read(int(text) + 2)[:-2]
            return int(text) if kind == b":" else text

        with socket.create_connection((host, int(port))) as connection, connection.makefile("rb") as replies:
            connection.sendall(b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%b\r\n" % (len(it), it) for it in parts))
            return read()

    def dump(self) -> str:
        items = []
        for address in self.addresses:
            for key in self.call(address, "KEYS", self.prefix + b":*"):
                if self.call(address, "TYPE", key) == "zset":
                    flat = [word.decode() for word in self.call(address, "ZRANGE", key, 0, -1, "WITHSCORES")]
                    value = dict(zip(flat[::2], flat[1::2]))
                else:
                    value = self.call(address, "GET", key).hex()
                name = key.removeprefix(self.prefix).decode("latin-1")
                items.append(json.dumps([name, self.call(address, "PTTL", key), value]) + "\n")
        return "".join(sorted(items))

    def restore(self, dump: str, shift_ms: int) -> None:
        address = self.addresses[0]
        for name, ttl_ms, value in map(json.loads, dump.splitlines()):
            key = self.prefix + name.encode("latin-1")
            if isinstance(value, dict):
                for member, score in value.items():
                    self.call(address, "ZADD", key, str(float(score) + shift_ms), member)
            else:
                data = bytearray.fromhex(value)
                if data.startswith(b"2P") and (end := self.LEASE_END.unpack_from(data, self.LEASE_END_OFFSET)[0]) > 0:
                    self.LEASE_END.pack_into(data, self.LEASE_END_OFFSET, end + shift_ms * 1000)
                self.call(address, "SET", key, bytes(data))
            if ttl_ms >= 0:
                self.call(address, "PEXPIREAT", key, self.notes["written_ms"] + shift_ms + ttl_ms)


class RedisCluster(Redis):
    """A cluster has one index for each scope and partition."""

    suffix = "redis-cluster.jsonl"
    variable = "ONCEFLIGHT_TEST_REDIS_CLUSTER"
