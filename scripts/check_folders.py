#!/usr/bin/env python3
"""Checks that no two folders of the source import each other, directly or by way of a third: check_folders.py [ROOT].

Folders are compared with those beside them. What a file in src/store/redis takes from src/table counts as an import of
src/table by src/store. A name that a module only passes on counts where it is defined. Unit tests don't count.
"""

from __future__ import annotations

import ast
import re
import sys
from collections import defaultdict
from collections.abc import Iterator
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

Name = tuple[str, ...]  # of a module or of something in it, from the root of its crate or package
Import = tuple[Path, Path]  # this file takes something from that one

NOT_CODE = re.compile(r'//.*|"(?:[^"\\]|\\[\s\S])*"|\'"\'')
UNIT_TESTS = re.compile(r"^#\[cfg\((?:all\()?test\b.*\n(?:#\[.*\n)*mod \w+ \{[\s\S]*", re.MULTILINE)
USE = re.compile(r"\buse ([^;]+);")
PATH = re.compile(r"\b(?:crate|super)(?:::\w+)+")


def leaves(tree: str) -> Iterator[tuple[str, Name]]:
    """Each name that a `use` declares, with its path."""
    path: list[str] = []
    groups = [0]
    alias = ""
    for token in [*re.findall(r"\bas \w+|\w+|[{},*]", tree), ","]:
        if token == "{":
            groups.append(len(path))
        elif token in ",}":
            if len(path) > groups[-1]:
                named = path[:-1] if path[-1] == "self" else path
                yield alias or named[-1], tuple(named)
            alias = ""
            if token == "}":
                groups.pop()
            del path[groups[-1] :]
        elif token.startswith("as "):
            alias = token[3:]
        else:
            path.append(token)


def rust_imports(crate: Path) -> Iterator[Import]:
    files: dict[Name, Path] = {}
    for file in sorted(crate.rglob("*.rs")):
        parts = file.relative_to(crate).with_suffix("").parts
        if parts[0] != "bin" and "tests" not in parts:
            files[parts[:-1] if parts[-1] in ("mod", "lib", "main") else parts] = file
    texts = {module: NOT_CODE.sub("", UNIT_TESTS.sub("", file.read_text())) for module, file in files.items()}
    uses = {module: [leaf for tree in USE.findall(text) for leaf in leaves(tree)] for module, text in texts.items()}

    def home(module: Name, path: Name, asked: tuple[Name, ...] = ()) -> Name | None:
        """The module that defines what this one calls `path`; none if another crate does."""
        if path[0] not in ("crate", "super", "self") and (*module, path[0]) not in files:
            return None
        for place, step in enumerate(path):
            if step in ("crate", "super", "self"):
                module = {"crate": (), "super": module[:-1], "self": module}[step]
            elif (*module, step) in files:
                module = (*module, step)
            elif step != "*" and (*module, step) not in asked and (passed_on := dict(uses[module]).get(step)):
                return home(module, passed_on + path[place + 1 :], (*asked, (*module, step)))
            else:
                break
        return module

    for module, text in texts.items():
        written_out = [tuple(path.split("::")) for path in PATH.findall(USE.sub("", text))]
        for path in [path for _, path in uses[module]] + written_out:
            if (found := home(module, path)) is not None:
                yield files[module], files[found]


def python_imports(package: Path) -> Iterator[Import]:
    for file in sorted(package.rglob("*.py")):
        for node in ast.walk(ast.parse(file.read_text())):
            if isinstance(node, ast.ImportFrom):
                base = file.parents[node.level - 1] if node.level else package.parent
                module = base.joinpath(*(node.module or "").split("."))
                named = [module / alias.name for alias in node.names]
            elif isinstance(node, ast.Import):
                named = [package.parent.joinpath(*alias.name.split(".")) for alias in node.names]
            else:
                continue
            yield from ((file, name) for name in named)


def folders(file: Path) -> list[Path]:
    """Those that the file is in, the outermost first. `pool.rs` belongs to the folder `pool` beside it."""
    own = file.with_suffix("")
    return [*reversed(file.parents), *([own] if own.is_dir() else [])]


def circles(root: Path) -> Iterator[str]:
    source = root / "src"
    imports = [
        *rust_imports(source),
        *rust_imports(source / "bin/onceflight"),
        *python_imports(root / "python/onceflight"),
    ]
    needs: dict[Path, dict[Path, Import]] = defaultdict(dict)
    for user, used in imports:
        for one, other in zip(folders(user), folders(used)):
            if one != other:
                needs[one].setdefault(other, (user.relative_to(root), used))
                break
    while True:
        try:
            TopologicalSorter(needs).prepare()
            return
        except CycleError as error:
            circle = error.args[1]
            steps = [needs[user].pop(used) for used, user in zip(circle, circle[1:])]
            yield ", and ".join(f"{user} imports {used.relative_to(root)}" for user, used in steps)


def main() -> None:
    found = list(circles(Path(sys.argv[1] if sys.argv[1:] else Path(__file__).parent.parent).resolve()))
    for circle in found:
        print(f"ERROR: folders import each other: {circle}")
    sys.exit(bool(found))


if __name__ == "__main__":
    main()
