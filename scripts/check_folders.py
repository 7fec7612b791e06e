#!/usr/bin/env python3
"""Checks that the source folders have no import cycles: check_folders.py [ROOT].

Only sibling folders are compared, so an import of src/table by a file in src/store/redis counts as an import by
src/store. A re-exported name is attributed to the module that defines it. Unit tests are ignored. In src/idempotency,
each file beside mod.rs counts as a folder too.
"""

from __future__ import annotations

import ast
import re
import sys
from collections import defaultdict
from collections.abc import Iterator
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

Name = tuple[str, ...]  # The path of a module or an item, from the root of its crate or package.
Import = tuple[Path, Path]  # The importing file and the imported one.

LAYERED = "src/idempotency"
NOT_CODE = re.compile(r'//.*|"(?:[^"\\]|\\[\s\S])*"|\'"\'')
UNIT_TESTS = re.compile(r"^#\[cfg\((?:all\()?test\b.*\n(?:#\[.*\n)*mod \w+ \{[\s\S]*", re.MULTILINE)
USE = re.compile(r"\buse ([^;]+);")
PATH = re.compile(r"\b(?:crate|super)(?:::\w+)+")


def leaves(tree: str) -> Iterator[tuple[str, Name]]:
    """Yields each name that a `use` declaration imports, with its path."""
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

    def resolve(module: Name, path: Name, visited: tuple[Name, ...] = ()) -> Name | None:
        """Returns the module that defines `path` as seen from `module`, or None if it is in another crate."""
        if path[0] not in ("crate", "super", "self") and (*module, path[0]) not in files:
            return None
        for index, step in enumerate(path):
            if step in ("crate", "super", "self"):
                module = {"crate": (), "super": module[:-1], "self": module}[step]
            elif (*module, step) in files:
                module = (*module, step)
            elif step != "*" and (*module, step) not in visited and (imported := dict(uses[module]).get(step)):
                return resolve(module, imported + path[index + 1 :], (*visited, (*module, step)))
            else:
                break
        return module

    for module, text in texts.items():
        qualified = [tuple(path.split("::")) for path in PATH.findall(USE.sub("", text))]
        for path in [path for _, path in uses[module]] + qualified:
            if (found := resolve(module, path)) is not None:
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
    """Returns the folders that contain a file, outermost first. `pool.rs` counts as part of a sibling folder `pool`."""
    own = file.with_suffix("")
    is_part = file.parent.match(LAYERED) and own.name != "mod"
    return [*reversed(file.parents), *([own] if own.is_dir() or is_part else [])]


def cycles(root: Path) -> Iterator[str]:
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
            cycle = error.args[1]
            steps = [needs[user].pop(used) for used, user in zip(cycle, cycle[1:])]
            yield ", and ".join(f"{user} imports {used.relative_to(root)}" for user, used in steps)


def main() -> None:
    found = list(cycles(Path(sys.argv[1] if sys.argv[1:] else Path(__file__).parent.parent).resolve()))
    for cycle in found:
        print(f"ERROR: folders import each other: {cycle}")
    sys.exit(bool(found))


if __name__ == "__main__":
    main()
