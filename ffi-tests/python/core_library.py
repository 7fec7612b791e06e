"""Tests the package on a library without stores and HTTP. Only `quick.sh --core` collects this file."""

import pytest

import onceflight
from onceflight import Table, Unsupported

from support import python


def run(program):
    """Returns the program's standard output and standard error."""
    return python("-c", program).communicate()


@pytest.mark.parametrize("store", ["sqlite", "postgres", "mysql", "redis", "memcached"])
def test_a_store_names_its_feature(store):
    with pytest.raises(Unsupported, match=f"build with the feature `{store}`"):
        Table(f"{store}://127.0.0.1:1")


@pytest.mark.parametrize(
    "call",
    [
        lambda table: table.evict("key"),
        lambda table: table.evict_scope("scope"),
        lambda table: list(table.list_scope("scope")),
        lambda table: onceflight.sql("postgres://", "schema"),
    ],
)
def test_a_function_for_stores_names_the_remedy(call):
    with Table() as table, pytest.raises(Unsupported, match="add sqlite to the FEATURES"):
        call(table)


@pytest.mark.parametrize("module", ["wsgi", "asgi"])
def test_a_server_middleware_names_the_remedy(module):
    _, errors = run(f"import onceflight.{module}")
    assert errors.splitlines()[-1].startswith("onceflight.errors.Unsupported")
    assert "add http to the FEATURES" in errors.splitlines()[-1]


def test_the_http_clients_need_no_server_functions():
    assert run("import onceflight.client; print('imported')") == ("imported\n", "")


def test_every_public_name_can_be_imported():
    assert run("from onceflight import *; print('imported')") == ("imported\n", "")
