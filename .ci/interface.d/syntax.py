"""Renders types, bounds and generics from rustdoc JSON as Rust source."""

from dataclasses import dataclass, field, replace
from typing import Any, Callable, Iterable

Json = dict[str, Any]


class Unnameable(Exception):
    """A type or trait that has no public path, so another crate cannot name it."""


def variant(value: Json | str) -> tuple[str, Any]:
    """The variant name and payload of a rustdoc enum value."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


def listed(before: str, parts: Iterable[str], after: str = "") -> str:
    """Joins the parts with commas. Returns an empty string if there are none."""
    text = ", ".join(parts)
    return before + text + after if text else ""


@dataclass(frozen=True)
class Syntax:
    # The public path of a type or trait, by its id.
    path_of: Callable[[int], str]
    # What `Self` stands for.
    own_type: str = "Self"
    # The name to use for an elided lifetime.
    elided: str = "'_"
    # The associated types of the current impl, by name.
    associated: Json = field(default_factory=dict)

    def lifetime(self, name: str | None) -> str:
        return self.elided if name in (None, "'_") else str(name)

    def type(self, value: Json | str) -> str:
        kind, it = variant(value)
        match kind:
            case "resolved_path":
                return self.path(it)
            case "generic":
                return self.own_type if it == "Self" else str(it)
            case "primitive":
                return "!" if it == "never" else str(it)
            case "tuple":
                return "(" + "".join(f"{self.type(part)}, " for part in it) + ")"
            case "slice":
                return f"[{self.type(it)}]"
            case "array":
                return f"[{self.type(it['type'])}; {it['len']}]"
            case "borrowed_ref":
                return f"&{self.lifetime(it['lifetime'])} {'mut ' * it['is_mutable']}{self.type(it['type'])}"
            case "raw_pointer":
                return f"*{'mut' if it['is_mutable'] else 'const'} {self.type(it['type'])}"
            case "impl_trait":
                return f"(impl {self.bounds(it)})"
            case "dyn_trait":
                traits = [self.binder(part["generic_params"]) + self.path(part["trait"]) for part in it["traits"]]
                return f"(dyn {' + '.join(traits + ([self.lifetime(it['lifetime'])] if it['lifetime'] else []))})"
            case "function_pointer":
                inputs = [part for _, part in it["sig"]["inputs"]]
                return f"({self.binder(it['generic_params'])}fn{self.call(inputs, it['sig']['output'])})"
            case "qualified_path":
                if it["self_type"] == {"generic": "Self"} and it["name"] in self.associated:
                    return self.type(self.associated[it["name"]])
                owner = self.type(it["self_type"])
                if it["trait"] and it["trait"]["path"]:
                    owner = f"<{owner} as {self.path(it['trait'])}>"
                return f"{owner}::{it['name']}{self.arguments(it['args'])}"
        raise ValueError(f"rustdoc has a kind of type that this script does not know: {value}")

    def path(self, path: Json) -> str:
        return self.path_of(path["id"]) + self.arguments(path["args"])

    def call(self, inputs: list[Json], output: Json | None) -> str:
        """The `(A) -> B` of a closure or a function pointer, which has elided lifetimes of its own."""
        inner = replace(self, elided="'_")
        return f"({', '.join(map(inner.type, inputs))})" + (f" -> {inner.type(output)}" if output else "")

    def arguments(self, arguments: Json | None) -> str:
        if arguments is None:
            return ""
        kind, it = variant(arguments)
        if kind == "parenthesized":
            return self.call(it["inputs"], it["output"])
        return listed("<", [*map(self.argument, it["args"]), *map(self.constraint, it["constraints"])], ">")

    def argument(self, argument: Json) -> str:
        kind, it = variant(argument)
        if kind == "const":
            return str(it["value"] or it["expr"])
        return self.lifetime(it) if kind == "lifetime" else self.type(it)

    def constraint(self, constraint: Json) -> str:
        kind, it = variant(constraint["binding"])
        return str(constraint["name"]) + (f" = {self.type(it['type'])}" if kind == "equality" else f": {self.bounds(it)}")

    def bounds(self, bounds: list[Json]) -> str:
        parts = []
        for kind, it in map(variant, bounds):
            if kind == "trait_bound":
                parts.append(
                    self.binder(it["generic_params"]) + "?" * (it["modifier"] == "maybe") + self.path(it["trait"])
                )
            elif kind == "outlives":
                parts.append(self.lifetime(it))
            else:
                parts.append(f"use<{', '.join(self.captured(part) for part in it)}>")
        return " + ".join(parts)

    def captured(self, parameter: Json) -> str:
        kind, name = variant(parameter)
        return self.lifetime(name) if kind == "lifetime" else str(name)

    def binder(self, parameters: list[Json]) -> str:
        return listed("for<", (parameter["name"] for parameter in parameters), "> ")

    def generics(self, *scopes: Json) -> "Generics":
        """The generics of a function that represents an item nested in these scopes, outermost first."""
        found = Generics()
        for scope in scopes:
            for parameter in scope["params"]:
                name, (kind, it) = parameter["name"], variant(parameter["kind"])
                if kind == "lifetime":
                    found.lifetimes.append(name)
                    found.predicates += [f"{name}: {other}" for other in it["outlives"]]
                elif kind == "const":
                    found.add(name, f"const {name}: {self.type(it['type'])}")
                elif not it["is_synthetic"]:
                    found.add(name, f"{name}: {self.bounds(it['bounds'])}")
            for kind, it in map(variant, scope["where_predicates"]):
                if kind == "bound_predicate":
                    bounded = self.binder(it["generic_params"]) + self.type(it["type"])
                    found.predicates.append(f"{bounded}: {self.bounds(it['bounds'])}")
                elif kind == "lifetime_predicate":
                    found.predicates.append(f"{it['lifetime']}: {' + '.join(it['outlives'])}")
        return found


@dataclass
class Generics:
    lifetimes: list[str] = field(default_factory=list)
    # The types and constants, as arguments and as parameters.
    names: list[str] = field(default_factory=list)
    declarations: list[str] = field(default_factory=list)
    predicates: list[str] = field(default_factory=list)

    def add(self, name: str, declaration: str) -> None:
        self.names.append(name)
        self.declarations.append(declaration)

    def arguments(self) -> str:
        return listed("<", self.lifetimes + self.names, ">")

    def head(self, name: str, inputs: str = "", output: str = "") -> str:
        """The signature of a function with these generics."""
        parameters = listed("<", self.lifetimes + self.declarations, ">")
        return f"fn {name}{parameters}({inputs}){output and ' -> ' + output}{listed(' where ', self.predicates)}"
