"""The Rust items in rustdoc's pages, and the Cargo features."""

from __future__ import annotations

import html
import re
from collections.abc import Iterator
from pathlib import Path

import tomllib

DECLARATION = re.compile(r'<pre class="rust item-decl">(.*?)</pre>', re.DOTALL)
MEMBER = re.compile(
    r'id="(?:method|tymethod|variant|structfield|associatedtype|associatedconstant)\.([\w.]+)(?:-\d+)?"'
    r' class="(?![^"]*trait-impl).*?<(h3|h4|code)\b[^>]*>(.*?)</\2>',
    re.DOTALL,
)
IMPLEMENTATION = re.compile(r'id="impl-[^"]*-for-.*?<h3 class="code-header">(.*?)</h3>', re.DOTALL)
# These parts of a page come from other crates, or repeat other pages.
FOREIGN = re.compile(
    r'id="deref-methods.*?id="trait-implementations"|id="(?:blanket-implementations|implementors)".*', re.DOTALL
)
# No program can rely on these traits.
IGNORED_TRAITS = {"Drop", "Freeze", "StructuralPartialEq", "UnsafeUnpin"}


def text_of(markup: str) -> str:
    """Returns code on one line, without the names of parameters, which callers cannot see."""
    markup = re.sub(r"<summary.*?</summary>|ⓘ", "", markup).replace("<div", " <div")
    text = " ".join(html.unescape(re.sub(r"<[^>]*>", "", markup)).split())
    text = re.sub(r", (?=\))|(?<=\() |,$", "", text)
    return re.sub(r"\b[a-z_][a-z\d_]*: ", "", text) if re.search(r"\bfn \w", text) else text


def of_page(path: str, kind: str, page: str) -> Iterator[tuple[str, str]]:
    declaration = text_of(DECLARATION.findall(page)[0])
    # A new field or variant breaks the programs that construct or match an exhaustive type.
    is_extensible = kind == "trait" or "non_exhaustive" in declaration or "private fields" in declaration
    yield path, declaration.partition(" {")[0] if is_extensible else declaration
    if kind == "trait":
        yield path, " ".join(["requires", *sorted(re.findall(r'id="tymethod\.(\w+)"', page))])
    for name, _, signature in MEMBER.findall(page):
        yield f"{path}::{name}", text_of(signature)
    for header in map(text_of, IMPLEMENTATION.findall(page)):
        trait = re.sub(r"^impl(<.*?>)? (?=[!A-Z])", "", header.partition(" for ")[0])
        if trait not in IGNORED_TRAITS and not trait.startswith("!"):
            yield path, trait


def items(reference: Path) -> Iterator[tuple[str, str]]:
    for file in (reference / "onceflight").rglob("*.html"):
        module = "::".join(file.parent.relative_to(reference).parts)
        page = FOREIGN.sub("", file.read_text("utf-8"))
        if module == "onceflight::ffi":  # The C header is generated from this module.
            continue
        for name in re.findall(r'id="reexport\.(\w+)"', page):
            yield f"{module}::{name}", ""
        if DECLARATION.search(page):
            kind, name = file.stem.split(".")
            yield from of_page(f"{module}::{name}", kind, page)


def features(checkout: Path) -> Iterator[tuple[str, str]]:
    table = tomllib.loads((checkout / "Cargo.toml").read_text("utf-8"))["features"]
    for feature, enabled in table.items():
        yield feature, ""
        yield from ((feature, f"enables {other}") for other in enabled if other in table)
