"""The declarations in the C and C++ headers, as Universal Ctags reads them."""

from __future__ import annotations

import json
import re
import subprocess
from collections import Counter
from collections.abc import Iterable, Iterator
from pathlib import Path

# The values of these macros change with the version, or when a struct grows.
CHANGING_MACROS = re.compile(r"_VERSION|_INIT$")
# Programs don't name these inline namespaces.
INLINE_NAMESPACES = re.compile(r"::(with_exceptions|without_exceptions|ONCEFLIGHT_ASIO_NAMESPACE)")
PARAMETER_NAME = re.compile(r"(?<=[ *&.])[a-z_]\w*(?=[,)=])")


def tags(language: str, headers: Iterable[Path]) -> list[dict[str, str]]:
    options = [f"--language-force={language}", f"--kinds-{language}=+p", f"--fields-{language}=+{{macrodef}}"]
    command = ["ctags-universal", "--quiet", "--options=NONE", "--output-format=json", "--sort=no", "--fields=+aS"]
    output = subprocess.check_output([*command, *options, *headers])
    return [json.loads(line) for line in output.splitlines()]


def type_of(tag: dict[str, str]) -> str:
    result = tag.get("typeref", "").removeprefix("typename:")
    return (result + PARAMETER_NAME.sub("", tag.get("signature", ""))).replace(" ,", ",").replace(" )", ")")


def c(checkout: Path) -> Iterator[tuple[str, str]]:
    field_counts: Counter[str] = Counter()
    for tag in tags("C", [checkout / "include/onceflight.h"]):
        name = tag["name"]
        if tag["kind"] == "macro":
            yield name, "" if CHANGING_MACROS.search(name) else tag.get("macrodef", "")
        elif tag["kind"] == "member":
            struct = tag["scope"]
            yield struct, f"{field_counts[struct]}: {type_of(tag)} {name}"
            field_counts[struct] += 1
        else:
            yield name, type_of(tag)


def cpp(checkout: Path) -> Iterator[tuple[str, str]]:
    public_scopes = {"onceflight"}
    for tag in tags("C++", sorted(checkout.glob("include/*.hpp"))):
        scope = INLINE_NAMESPACES.sub("", tag.get("scope", ""))
        # A member that is defined outside its class has no access, and its declaration has a tag of its own.
        is_visible = tag.get("access") == "public" or tag.get("scopeKind") == "namespace"
        if scope in public_scopes and is_visible and tag["kind"] != "namespace":
            name = f"{scope}::{tag['name']}"
            if tag["kind"] in ("class", "struct", "enum"):
                public_scopes.add(name)
            yield name, type_of(tag)
