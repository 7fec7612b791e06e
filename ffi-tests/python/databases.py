"""Creates temporary schemas and databases on the test servers. The tests of one class share one."""

import functools
import os
import unittest
import uuid

from sqlalchemy import create_engine, make_url

from stores import ALL

needs_postgres = unittest.skipUnless("ONCEFLIGHT_TEST_POSTGRES" in os.environ, "no Postgres")
needs_mysql = unittest.skipUnless("ONCEFLIGHT_TEST_MYSQL" in os.environ, "no MariaDB")
repetition = unittest.skipUnless(ALL, "repeats the tests of another class; needs pytest --all")


@functools.cache
def postgres(case):
    """Returns the URL of a new Postgres schema for this test class."""
    url = make_url(os.environ["ONCEFLIGHT_TEST_POSTGRES"]).set(drivername="postgresql+psycopg")
    name = _make(case, url, "CREATE SCHEMA {}", "DROP SCHEMA {} CASCADE")
    return url.update_query_dict({"options": f"-csearch_path={name}"})


@functools.cache
def mysql(case):
    """Returns the URL of a new MySQL database for this test class."""
    url = make_url(os.environ["ONCEFLIGHT_TEST_MYSQL"])
    return url.set(database=_make(case, url, "CREATE DATABASE {}", "DROP DATABASE {}"))


def _make(case, url, create, drop):
    name = f"shop_{uuid.uuid4().hex[:12]}"

    def run(statement):
        with _root(url).begin() as connection:
            connection.exec_driver_sql(statement.format(name))

    run(create)
    case.addClassCleanup(run, drop)
    return name


_root = functools.cache(create_engine)
