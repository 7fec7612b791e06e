"""`alembic revision --autogenerate` ignores the record tables, through the plugin that the package installs."""

import re
import sqlite3
import sys
import tempfile
import unittest
from contextlib import closing
from pathlib import Path
from unittest import mock

from onceflight import Table

from capi import ROOT

MODELS = """
from sqlalchemy import Column, Integer, MetaData, Table

target_metadata = MetaData()
Table("customers", target_metadata, Column("id", Integer, primary_key=True))
"""
MIGRATION = """
from onceflight.sqlalchemy import create_tables


def upgrade():
    create_tables(op.get_bind())
"""
METADATA = "Metadata-Version: 2.1\nName: onceflight\nVersion: 0\n"


def setUpModule():
    """Imports Alembic with the package's entry points visible, as after `pip install`, so that it loads the plugin."""
    global command, Config
    declared = (ROOT / "python" / "pyproject.toml").read_text()
    (group,) = re.findall(r'\[project\.entry-points\."(.+?)"\]\n(.+)', declared)
    with tempfile.TemporaryDirectory() as folder, mock.patch.object(sys, "path", [folder, *sys.path]):
        installed = Path(folder, "onceflight-0.dist-info")
        installed.mkdir()
        (installed / "METADATA").write_text(METADATA)
        (installed / "entry_points.txt").write_text("[{}]\n{}\n".format(*group).replace('"', ""))
        from alembic import command
        from alembic.config import Config


class Alembic(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.file, self.migrations = Path(folder.name, "shop.db"), Path(folder.name, "migrations")
        command.init(Config(f"{folder.name}/alembic.ini"), str(self.migrations))
        self.config = Config()  # Loading alembic.ini would reconfigure logging for the whole process.
        self.config.set_main_option("script_location", str(self.migrations))
        self.config.set_main_option("sqlalchemy.url", f"sqlite:///{self.file}")

    def tables(self):
        with closing(sqlite3.connect(self.file)) as connection:
            return {name for (name,) in connection.execute("SELECT name FROM sqlite_master WHERE type = 'table'")}

    def test_autogenerate_neither_drops_nor_alters_the_tables(self):
        with Table(f"sqlite:{self.file}") as table:
            table.run("order 7", lambda: "paid")
        before, script = self.tables(), self.migrations / "env.py"
        script.write_text(script.read_text().replace("target_metadata = None", MODELS))
        command.revision(self.config, "customers", autogenerate=True)
        command.upgrade(self.config, "head")
        self.assertEqual(self.tables() - before, {"alembic_version", "customers"})
        self.assertLessEqual(before, self.tables())
        command.check(self.config)

    def test_a_migration_can_create_the_tables(self):
        migration = Path(command.revision(self.config, "keys").path)
        migration.write_text(migration.read_text() + MIGRATION)
        command.upgrade(self.config, "head")
        self.assertIn("onceflight_records", self.tables())


if __name__ == "__main__":
    unittest.main()
