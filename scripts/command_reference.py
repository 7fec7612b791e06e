"""Renders the help of the `onceflight` command as a page, which build_site.py adds to the site."""

from __future__ import annotations

import os
import re
import subprocess
from pathlib import Path

INTRODUCTION = """\
# Commands

This page lists every flag of the `onceflight` command, as `--help` prints it.
"""
HELP_HEADING = re.compile(r"^(\S.*):\n", re.MULTILINE)
# A longer help is split at its headings. As one section, it would match almost every search.
MAX_SECTION_LINES = 200


def help_text(program: Path, *subcommand: str) -> str:
    # The help is wrapped to the width of any terminal among the standard streams, or else to COLUMNS.
    text = subprocess.run(
        [program, *subcommand, "--help"],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=True,
        env=os.environ | {"COLUMNS": "100"},
    ).stdout
    return "\n".join(line.rstrip() for line in text.splitlines())


def code_block(text: str) -> str:
    return f"```text\n{text.rstrip()}\n```\n"


def section(command: str, text: str) -> str:
    start, *groups = HELP_HEADING.split(text) if text.count("\n") > MAX_SECTION_LINES else [text]
    parts = [f"## onceflight {command}\n", code_block(start)]
    for heading, body in zip(groups[::2], groups[1::2]):
        parts += [f"### {command}: {heading}\n", code_block(body)]
    return "\n".join(parts)


def render(program: Path) -> str:
    overview = help_text(program)
    commands = re.findall(r"^  (\w+) ", overview.partition("Commands:\n")[2].partition("\n\n")[0], re.MULTILINE)
    sections = [section(name, help_text(program, name)) for name in commands if name != "help"]
    return "\n".join([INTRODUCTION, code_block(overview), *sections])
