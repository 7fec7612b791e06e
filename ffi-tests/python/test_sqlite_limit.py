"""Tests ``max_completed_bytes`` with a SQLite file."""

from __future__ import annotations

import asyncio
import io
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any
from wsgiref.util import setup_testing_defaults

import pytest

from onceflight import InvalidArgument, Overloaded, Table, dedupe
from onceflight.wsgi import Idempotency

LIMIT = 1 << 20
TILE = "x" * 100_000
MANY = 30


def render(_number: int) -> str:
    return TILE


async def render_async() -> str:
    return TILE


CALLS: dict[str, Callable[[Table, int], object]] = {
    "run": lambda table, number: table.run(number, lambda: TILE),
    "aio.run": lambda table, number: asyncio.run(table.aio.run(number, render_async)),
    "dedupe": lambda table, number: dedupe(table)(render)(number),
}


@pytest.mark.parametrize("call", CALLS)
def test_cache_stays_within_its_limit(tmp_path: Path, call: str) -> None:
    file = tmp_path / "tiles.db"
    with Table(f"sqlite:{file}", completed_ttl=3600, max_completed_bytes=LIMIT) as table:
        for number in [*range(MANY), MANY - 1]:
            assert CALLS[call](table, number) == TILE
        stats = table.stats()
    assert stats.replayed == 1
    assert MANY - 11 <= stats.evictions <= MANY - 8
    assert file.stat().st_size < LIMIT + len(TILE)


def test_at_most_once_rejects_new_keys(tmp_path: Path) -> None:
    with Table(f"sqlite:{tmp_path}/payments.db", at_most_once=True, max_completed_bytes=LIMIT) as table:
        with pytest.raises(Overloaded, match="max_completed_bytes"):
            for number in range(MANY):
                table.run(number, lambda: TILE)
        assert table.run(0, lambda: "again") == TILE


@pytest.mark.parametrize("at_most_once", [None, False, True])
def test_middleware_evicts_no_response(tmp_path: Path, at_most_once: bool | None) -> None:
    executed: list[str] = []
    statuses: list[str] = []

    def export(environ: dict[str, Any], start_response: Callable[..., object]) -> Iterable[bytes]:
        executed.append(environ["HTTP_IDEMPOTENCY_KEY"])
        start_response("200 OK", [("Content-Type", "text/plain")])
        return [TILE.encode()]

    url = f"sqlite:{tmp_path}/keys.db"
    app = Idempotency(export, url, max_completed_bytes=LIMIT, at_most_once=at_most_once)
    for number in [*range(MANY), 0]:
        environ: dict[str, Any] = {
            "REQUEST_METHOD": "POST",
            "HTTP_AUTHORIZATION": "Bearer ada",
            "HTTP_IDEMPOTENCY_KEY": f"export-{number}",
            "wsgi.input": io.BytesIO(),
        }
        setup_testing_defaults(environ)
        body: Any = app(environ, lambda status, *_: statuses.append(status[:3]))
        list(body)
        getattr(body, "close", list)()
    app.table.close()
    assert statuses[-2:] == ["503", "200"]
    assert executed.count("export-0") == 1


def test_other_stores_reject_the_limit() -> None:
    url = "redis://127.0.0.1:1"
    with pytest.raises(InvalidArgument, match="and to SQLite"):
        Table(url, max_completed_bytes=LIMIT)
    with pytest.raises(InvalidArgument, match="and to SQLite"):
        Idempotency(lambda *_: [], url, max_completed_bytes=LIMIT)
