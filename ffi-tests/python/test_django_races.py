"""Compares races between two different requests with and without onceflight. django_races/ is the site."""

import json
import os
import sys
from pathlib import Path

import django
import pytest
from django_races import MODES, SAFE_OUTCOMES, matches
from django_races.databases import DATABASES
from django_races.differences import GAINED, LOST, RELOADED_USER

from support import python

QUICK_PATTERNS = [
    "sqlite deferred autocommit lazy conditional_update,lock_count,lock_option",
    "sqlite deferred atomic-requests lazy,middleware plain_coin,lock_option",
    "postgresql rc autocommit lazy lock_coin,mutex_count,set_level",
    "postgresql rr autocommit required,token plain_coin,lock_table",
    "mysql rr,rr-snapshot autocommit required,token lock_count,plain_coin",
    "mysql rr autocommit lazy query_lock_count,user_lock_count,write_user_lock_count",
    "mysql rr autocommit lazy lock_coin,plain_lock_coin,lock_option",
    "mysql rr atomic-requests lazy plain_lock_coin",
    "mysql server-rr,server-ser autocommit required lock_count,plain_coin",
]
"""These cells cover each cause of a difference, and each moment at which the user can be loaded."""
LEVELS = [(vendor, level) for vendor, database in DATABASES.items() for level in database.levels]


@pytest.mark.parametrize("vendor", DATABASES)
def test_selected_cells_differ_only_as_listed(vendor):
    compare(vendor, QUICK_PATTERNS)


@pytest.mark.nightly
@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize(("vendor", "level"), LEVELS)
def test_all_cells_differ_only_as_listed(vendor, level, mode):
    if level == "immediate" and django.VERSION < (5, 1):
        pytest.skip("transaction_mode needs Django 5.1")
    compare(vendor, [f"{vendor} {level} {mode} * *"])


def compare(vendor, patterns):
    database = DATABASES[vendor]
    if database.url_variable and not os.environ.get(database.url_variable):
        pytest.skip(f"{database.url_variable} is not set")
    if vendor == "mysql" and not database.has_snapshot_isolation():
        pytest.skip("the server lacks innodb_snapshot_isolation")
    bare = run_site(vendor, *patterns)
    for style, lost, gained in ("plain", [], [RELOADED_USER]), ("atomic", LOST, GAINED):
        protected = run_site("--onceflight", style, vendor, *patterns)
        assert bare and bare.keys() == protected.keys()
        assert safe_cells(bare) - safe_cells(protected) == listed_cells(bare, lost), f"{style} loses other cells"
        assert safe_cells(protected) - safe_cells(bare) == listed_cells(bare, gained), f"{style} gains other cells"


def run_site(*arguments):
    """Returns each cell's outcome. Every wait of the site has its own time limit."""
    with python("-m", "django_races", *arguments, program=sys.executable, cwd=Path(__file__).parent) as process:
        output, errors = process.communicate()
    assert process.returncode == 0, errors
    return json.loads(output)


def safe_cells(outcomes):
    return {cell for cell, outcome in outcomes.items() if outcome in SAFE_OUTCOMES}


def listed_cells(cells, causes):
    return {cell for cell in cells if any(matches(cell, cause.patterns) for cause in causes)}
