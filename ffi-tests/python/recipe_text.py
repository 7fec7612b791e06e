"""Reads and edits the manual's programs and the examples. Each step fails if it does not find the expected text."""

import re

from support import ROOT

MANUAL = ROOT / "docs"
EXAMPLES = ROOT / "examples"


def block_of(page, language, containing=""):
    """Returns the page's only program in this language that contains the text, or its first if no text is given.

    A relative path starts in docs/.
    """
    text = (MANUAL / page).read_text("utf-8")
    blocks = [block for block in re.findall(rf"```{language}\n(.*?)```", text, re.DOTALL) if containing in block]
    found = len(blocks) == 1 if containing else len(blocks) >= 1
    assert found, f"{page} should have one {language} program with {containing!r}"
    return blocks[0]


def example(path):
    return (EXAMPLES / path).read_text("utf-8")


def edited(program, replacements):
    """Applies every replacement, so that a test cannot fall back to the page's own port, store or lease."""
    for old, new in replacements.items():
        assert old in program, f"the program should contain {old!r}"
        program = program.replace(old, new)
    return program


def before(program, text):
    """Returns the part of the program that precedes the text."""
    assert text in program, f"the program should contain {text!r}"
    return program.partition(text)[0]
