"""Checks who receives a stored response against the tables in expected.md."""

from __future__ import annotations

import re
import uuid
from contextlib import closing
from http import HTTPStatus
from http.client import HTTPConnection
from pathlib import Path
from typing import NamedTuple

import pytest
from scenarios import PAYLOAD, RETRIES, SCENARIOS
from servers import GROUPS, running_servers

TIMEOUT = 60
ORDINARY_KEY = "order-7"
UUID_KEY = "UUID"
ROUTE_KEY = "key="

DISCLOSED = "receives Ada's response"
DISCLOSED_WITH_COOKIE = "receives Ada's response and cookie"
REPEATED = "is executed again"
SEVERITY = {REPEATED: 1, DISCLOSED: 1, DISCLOSED_WITH_COOKIE: 2}
"""Ranks the harmful results within a scenario."""


class Cell(NamedTuple):
    server: str
    key: str


CELLS = [Cell(server, key) for group in GROUPS.values() for server in group for key in (ORDINARY_KEY, UUID_KEY)]
CELLS += [Cell(server, ROUTE_KEY) for server in GROUPS["all frameworks"]]


class Row(NamedTuple):
    cells: list[Cell]
    result: str
    citation: str


class Reply(NamedTuple):
    status: int
    body: str
    has_cookie: bool
    problem: str | None = None


def parse_row(line):
    keys, names, result, citation = (column.strip(" *") for column in line.split("|")[1:-1])
    servers = [server for name in names.split(", ") for server in GROUPS.get(name, [name])]
    return Row([Cell(server, key) for server in servers for key in keys.split(", ")], result, citation)


def read_tables():
    """Returns the rows below each heading of expected.md."""
    tables = {}
    for section in Path(__file__).with_name("expected.md").read_text().split("\n## ")[1:]:
        title, *lines = section.splitlines()
        _header, _separator, *rows = (line for line in lines if line.startswith("|"))
        tables[title] = [parse_row(row) for row in rows]
    return tables


def send(address, path, name, headers, payload):
    with closing(HTTPConnection(address, timeout=TIMEOUT)) as connection:
        # The host stays the same when an upgrade changes the port.
        connection.request("POST", path, payload, {"Host": "127.0.0.1", "X-Request": name, **headers})
        response = connection.getresponse()
        has_cookie = bool(re.search("customer=[^;]", response.getheader("Set-Cookie", "")))
        return Reply(response.status, response.read().decode(), has_cookie, response.getheader("Onceflight-Problem"))


def describe(reply, *, is_retry):
    if reply.problem is not None:
        assert not reply.has_cookie, "a rejection should log nobody in"
        return f"gets {reply.status} {reply.problem}"
    assert (reply.status, reply.body) in [(HTTPStatus.OK, "first"), (HTTPStatus.OK, "second")]
    if reply.body == "second":
        return REPEATED if is_retry else "is executed separately"
    if is_retry:
        return "is replayed" if reply.has_cookie else "is replayed without the cookie"
    return DISCLOSED_WITH_COOKIE if reply.has_cookie else DISCLOSED


def send_first(title, cell, servers):
    """Sends a scenario's first request for a new order, and returns that order."""
    if cell.key == ROUTE_KEY:
        route = "pay"
        key = {}
    else:
        route = "orders"
        key = {"Idempotency-Key": str(uuid.uuid4()) if cell.key == UUID_KEY else cell.key}
    path = f"/{cell.server}/{route}/{uuid.uuid4().hex}"
    first = send(servers[cell.server], path, "first", SCENARIOS[title].first_headers | key, PAYLOAD)
    assert first == Reply(HTTPStatus.OK, "first", has_cookie=True), cell
    return path, key


def send_second(title, cell, servers, order):
    """Sends a scenario's second request, and describes what happens to it."""
    scenario = SCENARIOS[title]
    path, key = order
    second = send(servers[cell.server], path, "second", scenario.second_headers | key, scenario.second_payload)
    return describe(second, is_retry=title in RETRIES)


def result_of(title, cell, servers):
    return send_second(title, cell, servers, send_first(title, cell, servers))


def test_the_tables_have_one_result_for_each_scenario_server_and_key():
    tables = read_tables()
    assert list(tables) == list(SCENARIOS)
    for title, rows in tables.items():
        assert sorted(cell for row in rows for cell in row.cells) == sorted(CELLS), title


def test_each_disclosure_and_second_execution_cites_the_manual():
    """scripts/check_docs.py checks that the cited sections exist."""
    for title, rows in read_tables().items():
        for row in rows:
            assert row.result not in SEVERITY or re.search(r"docs/\S+\.md#\w", row.citation), (title, row)


@pytest.mark.parametrize("title", SCENARIOS)
def test_who_receives_the_response(current, title):
    expected = {cell: row.result for row in read_tables()[title] for cell in row.cells}
    assert {cell: result_of(title, cell, current) for cell in CELLS} == expected


def test_an_upgrade_adds_no_disclosure_or_execution(current_checkout, previous_checkout, tmp_path):
    cases = [(title, cell) for title in SCENARIOS for cell in CELLS]
    with running_servers(*previous_checkout, tmp_path) as previous:
        before = {case: result_of(*case, previous) for case in cases}
        orders = {case: send_first(*case, previous) for case in cases}
    with running_servers(*current_checkout, tmp_path) as upgraded:
        after = {case: send_second(*case, upgraded, orders[case]) for case in cases}
    worse = {case: after[case] for case in cases if SEVERITY.get(after[case], 0) > SEVERITY.get(before[case], 0)}
    assert worse == {}
