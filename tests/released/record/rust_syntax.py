"""Turns the types, bounds and generics of rustdoc's JSON back into Rust source."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from typing import Any

Json = Any


def tagged(value: Json) -> tuple[str, Json]:
    """Returns the name and the content of a serialized enum variant."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


def angled(items: Iterable[str]) -> str:
    text = ", ".join(items)
    return f"<{text}>" if text else ""


@dataclass(frozen=True)
class Syntax:
    path_of: Callable[[int], str]
    self_type: str = "Self"
    elided: str | None = None
    """The name to give to elided lifetimes."""
    extra_bounds: str = ""
    """Bounds to add to each `impl Trait`."""

    def lifetime(self, name: str | None) -> str:
        return (self.elided or name or "") if name in (None, "'_") else str(name)

    def type(self, value: Json) -> str:
        kind, it = tagged(value)
        if kind == "resolved_path":
            return self.path(it)
        if kind == "generic":
            return self.self_type if it == "Self" else str(it)
        if kind == "primitive":
            return "!" if it == "never" else str(it)
        if kind == "tuple":
            return f"({', '.join(map(self.type, it))}{',' * (len(it) == 1)})"
        if kind == "slice":
            return f"[{self.type(it)}]"
        if kind == "array":
            return f"[{self.type(it['type'])}; {it['len']}]"
        if kind == "borrowed_ref":
            lifetime = self.lifetime(it["lifetime"])
            return f"&{lifetime}{' ' * bool(lifetime)}{'mut ' * it['is_mutable']}{self.pointee(it['type'])}"
        if kind == "raw_pointer":
            return f"*{'mut' if it['is_mutable'] else 'const'} {self.pointee(it['type'])}"
        if kind == "impl_trait":
            return f"impl {self.bounds(it)}{self.extra_bounds}"
        if kind == "dyn_trait":
            traits = [self.binder(each["generic_params"]) + self.path(each["trait"]) for each in it["traits"]]
            return "dyn " + " + ".join(traits + [self.lifetime(it["lifetime"])] * bool(it["lifetime"]))
        if kind == "function_pointer":
            inputs = [each for _, each in it["sig"]["inputs"]]
            qualifiers = "unsafe " * it["header"]["is_unsafe"] + 'extern "C" ' * (it["header"]["abi"] != "Rust")
            return f"{self.binder(it['generic_params'])}{qualifiers}fn{self.call(inputs, it['sig']['output'])}"
        if kind == "qualified_path":
            owner = self.type(it["self_type"])
            if tagged(it["self_type"])[0] != "generic" or it["trait"]["path"] or owner[0].islower():
                owner = f"<{owner} as {self.path(it['trait'])}>"
            return f"{owner}::{it['name']}{self.arguments(it['args'])}"
        raise ValueError(f"unknown kind of type: {kind}")

    def pointee(self, value: Json) -> str:
        text = self.type(value)
        return f"({text})" if tagged(value)[0] in ("dyn_trait", "impl_trait") else text

    def call(self, inputs: list[Json], output: Json) -> str:
        inner = replace(self, elided=None, extra_bounds="")  # A function type has its own elision scope.
        return f"({', '.join(map(inner.type, inputs))})" + (f" -> {inner.type(output)}" if output else "")

    def path(self, path: Json, constraints: Iterable[str] = ()) -> str:
        return self.path_of(path["id"]) + self.arguments(path["args"], constraints)

    def arguments(self, value: Json, constraints: Iterable[str] = ()) -> str:
        kind, it = tagged(value or {"angle_bracketed": {"args": [], "constraints": []}})
        if kind == "parenthesized":
            return self.call(it["inputs"], it["output"])
        items = []
        for kind, argument in map(tagged, it["args"]):
            render = {"lifetime": self.lifetime, "type": self.type, "const": lambda const: const["expr"]}[kind]
            items.append(render(argument))
        for constraint in it["constraints"]:
            kind, binding = tagged(constraint["binding"])
            text = f" = {self.type(binding['type'])}" if kind == "equality" else f": {self.bounds(binding)}"
            items.append(constraint["name"] + text)
        return angled([*items, *constraints])

    def binder(self, parameters: list[Json]) -> str:
        return f"for{angled(each['name'] for each in parameters)} " if parameters else ""

    def bounds(self, bounds: list[Json]) -> str:
        texts = []
        for kind, it in map(tagged, bounds):
            if kind == "trait_bound":
                maybe = "?" * (it["modifier"] == "maybe")
                texts.append(self.binder(it["generic_params"]) + maybe + self.path(it["trait"]))
            elif kind == "outlives":
                texts.append(self.lifetime(it))
            else:
                texts.append(f"use<{', '.join(tagged(each)[1] for each in it)}>")
        return " + ".join(texts)

    def generics(self, *all_generics: Json) -> tuple[list[str], list[str]]:
        """Merges generics, and returns the parameters and the predicates of a `where` clause."""
        parameters, predicates = [], []
        for generics in all_generics:
            for name, kind, it in named_parameters(generics):
                parameters.append(f"const {name}: {self.type(it['type'])}" if kind == "const" else name)
                bounds = it["outlives"] if kind == "lifetime" else [self.bounds([b]) for b in it.get("bounds", [])]
                predicates += [f"{name}: {bound}" for bound in bounds]
            for kind, it in map(tagged, generics["where_predicates"]):
                if kind == "lifetime_predicate":
                    predicates.append(f"{it['lifetime']}: {' + '.join(it['outlives'])}")
                else:
                    binder = self.binder(it["generic_params"])
                    predicates += [f"{binder}{self.type(it['type'])}: {self.bounds([b])}" for b in it["bounds"]]
        return sorted(dict.fromkeys(parameters), key=lambda name: name[0] != "'"), list(dict.fromkeys(predicates))


def named_parameters(generics: Json) -> list[tuple[str, str, Json]]:
    """Returns the name, kind and details of each parameter, except those that stand for an `impl Trait`."""
    parameters = [(each["name"], *tagged(each["kind"])) for each in generics["params"]]
    return [(name, kind, it) for name, kind, it in parameters if not it.get("is_synthetic")]
