"""Tests `@once` under django-tenants. tenant_site.py runs in its own process, because it has its own settings."""

import json
import os
import pathlib
import subprocess
import sys
import uuid
from urllib.parse import urlsplit

import pytest

pytestmark = pytest.mark.skipif("ONCEFLIGHT_TEST_POSTGRES" not in os.environ, reason="needs scripts/servers.sh run")

SEPARATE = ["ada", "bob", "ada again", "bob again"]
WITHHELD = ["ada", "carried-out", "ada again", "carried-out"]
REJECTED = ["rejected"] * 4


@pytest.fixture
def run_site(tmp_path):
    import psycopg

    server = os.environ["ONCEFLIGHT_TEST_POSTGRES"]
    name = f"shops_{uuid.uuid4().hex}"
    url = urlsplit(server)._replace(path=f"/{name}").geturl()

    def run(*lists):
        command = [sys.executable, pathlib.Path(__file__).with_name("tenant_site.py"), url, tmp_path, *lists]
        return json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)

    with psycopg.connect(server, autocommit=True) as connection:
        connection.execute(f"CREATE DATABASE {name}")
        yield run
        connection.execute(f"DROP DATABASE {name} WITH (FORCE)")


def test_tenants_with_one_table_receive_no_response_of_each_other(run_site):
    assert run_site("SHARED_APPS") == {
        "client key": SEPARATE,
        "key": REJECTED,
        "lock": REJECTED,
        "function": REJECTED,
        "tenant in key": SEPARATE,
        "tenant in lock": SEPARATE,
        "declared unique": WITHHELD,
        "one service": WITHHELD,
    }


@pytest.mark.parametrize("lists", [["TENANT_APPS"], ["SHARED_APPS", "TENANT_APPS"]])
def test_tenants_with_their_own_tables_share_nothing(run_site, lists):
    results = run_site(*lists)
    assert results == dict.fromkeys(results, SEPARATE)
    assert "key" in results
