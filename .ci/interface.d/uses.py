"""Generates a line of Rust for each way that another crate can use a release's public API."""

import json
from collections import deque
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Callable, Iterator

from syntax import Json, Syntax, Unnameable, listed, variant

# The other auto traits depend on private fields, and are not guaranteed.
AUTOMATIC_TRAITS = {"Send", "Sync"}
# Derives implement these, and no stable code can name them.
UNSTABLE_TRAITS = {"StructuralPartialEq", "TrivialClone"}
KEYWORDS = {
    "as",
    "async",
    "await",
    "box",
    "else",
    "fn",
    "for",
    "gen",
    "if",
    "impl",
    "in",
    "loop",
    "match",
    "mod",
    "move",
}
KEYWORDS |= {"ref", "return", "static", "try", "type", "use", "where", "while", "yield"}

# The path at which an item is defined, and its kind.
Origin = tuple[tuple[str, ...], str]


@dataclass(frozen=True)
class Use:
    # As `crate::module::Type::member`, where a member may also be a trait that the type implements.
    name: str
    # An item named `it`.
    code: str


def identifier(name: str) -> str:
    return f"r#{name}" if name in KEYWORDS else name


def origin(crate: Json, id: int) -> Origin | None:
    summary = crate["paths"].get(str(id))
    return summary and (tuple(summary["path"]), summary["kind"])


class Release:
    """The library crates of a release, from a directory of rustdoc's JSON."""

    def __init__(self, directory: Path) -> None:
        self.crates = {file.stem: json.loads(file.read_text()) for file in sorted(directory.glob("postroad*.json"))}
        self.definitions: dict[Origin | None, tuple[Json, Json]] = {
            origin(crate, item["id"]): (crate, item)
            for crate in self.crates.values()
            for item in crate["index"].values()
            if item["crate_id"] == 0 and origin(crate, item["id"])
        }
        # Maps each public path to its item. Re-exports of third-party items have no item.
        self.paths: dict[tuple[str, str], tuple[Json, Json] | None] = {}
        # The shortest public path of each item, in its own crate if it has one there.
        self.shortest: dict[Origin | None, str] = {}
        self.walk()

    def walk(self) -> None:
        modules = deque((name, crate, crate["index"][str(crate["root"])]) for name, crate in self.crates.items())
        candidates: list[tuple[bool, int, str, Origin | None]] = []
        while modules:
            path, crate, module = modules.popleft()
            for name, found in self.children(crate, module):
                child = f"{path}::{identifier(name)}"
                if found is None:
                    self.paths[child, "use"] = None
                    continue
                home, item = found
                kind = variant(item["inner"])[0]
                self.paths[child, kind] = found
                candidates.append(
                    (self.crates[child.split("::")[0]] is not home, child.count("::"), child, origin(home, item["id"]))
                )
                if kind == "module":
                    modules.append((child, home, item))
        for *_, path, key in sorted(candidates, key=lambda candidate: candidate[:3]):
            self.shortest.setdefault(key, path)

    def children(self, crate: Json, module: Json) -> Iterator[tuple[str, tuple[Json, Json] | None]]:
        kind, inner = variant(module["inner"])
        for id in inner["items" if kind == "module" else "variants"]:
            item = crate["index"][str(id)]
            kind, it = variant(item["inner"])
            if kind != "use":
                yield item["name"], (crate, item)
                continue
            local = crate["index"].get(str(it["id"]))
            found = (crate, local) if local else self.definitions.get(origin(crate, it["id"]))
            if not it["is_glob"]:
                yield it["name"], found
            elif found:
                yield from self.children(*found)

    def uses(self, foreign_path: Callable[[tuple[str, ...]], str]) -> Iterator[Use]:
        """Returns all uses. `foreign_path` finds the public path of a third-party item."""
        for (path, kind), found in self.paths.items():
            if found is None or kind in ("module", "macro", "trait", "variant"):
                yield Use(path, f"use {path} as it;")
            if found:
                crate, item = found
                writer = Writer(crate, Syntax(self.paths_in(crate, foreign_path)))
                yield from writer.item(path, item, self.shortest[origin(crate, item["id"])])

    def paths_in(self, crate: Json, foreign_path: Callable[[tuple[str, ...]], str]) -> Callable[[int], str]:
        def path_of(id: int) -> str:
            key = origin(crate, id)
            if key and key[0][0] not in self.crates:
                return foreign_path(key[0])
            if key is None or key not in self.shortest:
                raise Unnameable
            return self.shortest[key]

        return path_of


@dataclass(frozen=True)
class Writer:
    crate: Json
    syntax: Syntax

    def get(self, id: int) -> Json:
        item: Json = self.crate["index"][str(id)]
        return item

    def item(self, path: str, item: Json, shortest: str) -> Iterator[Use]:
        """The uses of an item via one path. The shortest path covers its members; others must name the same type."""
        kind, it = variant(item["inner"])
        if kind == "function":
            yield attempt(path, lambda: self.call(self.syntax, path, it, []), f"use {path} as it;")
        elif kind in ("constant", "static"):
            yield attempt(path, lambda: self.value(self.syntax, path, it["type"], []), f"use {path} as it;")
        elif kind in ("struct", "enum", "type_alias"):
            generics = self.syntax.generics(it["generics"])
            own = path + generics.arguments()

            def same() -> str:
                other = self.syntax.type(it["type"]) if kind == "type_alias" else shortest + generics.arguments()
                return generics.head("it", f"it: *const {own}", f"*const {other}") + " { it }"

            yield attempt(path, same, f"use {path} as it;")
            if kind != "type_alias" and path == shortest:
                yield from self.data(path, own, kind, it)
                for id in it["impls"]:
                    yield from self.implementation(path, it["generics"], self.get(id)["inner"]["impl"])
        elif kind == "trait" and path == shortest:
            yield from self.trait(path, it)

    def data(self, path: str, own: str, kind: str, it: Json) -> Iterator[Use]:
        syntax = replace(self.syntax, own_type=own)
        head = syntax.generics(it["generics"]).head("it", f"it: &{own}")

        def fields(name: str, pattern: str, shape: Json | str) -> Iterator[Use]:
            form, inner = variant(shape)
            ids = inner if form == "tuple" else inner["fields"] if inner else []
            for field in (self.get(id) for id in ids if id is not None):

                def read(written: str) -> str:
                    bound = f"{pattern} {{ {identifier(field['name'])}: field, .. }}"
                    return f"{head} {{ if let {bound} = it {{ let _: *const {written} = &raw const *field; }} }}"

                yield attempt(
                    f"{name}::{field['name']}", lambda: read(syntax.type(field["inner"]["struct_field"])), read("_")
                )

        if kind == "struct":
            yield from fields(path, path, it["kind"])
            return
        for member in map(self.get, it["variants"]):
            name, shape = f"{path}::{member['name']}", member["inner"]["variant"]["kind"]
            form, inner = variant(shape)
            rest = {"plain": "", "struct": " { .. }"}.get(form) if form != "tuple" else f"({'_, ' * len(inner)})"
            yield Use(name, f"{head} {{ if let {name}{rest} = *it {{}} }}")
            yield from fields(name, name, shape)

    def implementation(self, path: str, of_type: Json, it: Json) -> Iterator[Use]:
        trait = it["trait"]
        if it["blanket_impl"] or it["is_negative"]:
            return
        name = trait and trait["path"].split("::")[-1]
        if name in UNSTABLE_TRAITS or (it["is_synthetic"] and name not in AUTOMATIC_TRAITS):
            return
        members = [(item["name"], *variant(item["inner"])) for item in map(self.get, it["items"])]
        try:
            types = {member: inner["type"] for member, kind, inner in members if kind == "assoc_type"}
            syntax = replace(self.syntax, own_type=self.syntax.type(it["for"]), associated=types)
            generics = syntax.generics(it["generics"])
            bound = trait and replace(syntax, elided="'static").path(trait)
            if it["is_synthetic"]:
                # rustdoc omits the type's own bounds.
                own = syntax.generics(of_type)
                generics = replace(own, predicates=own.predicates + generics.predicates)
        except Unnameable:
            return
        if trait is None:
            yield from self.members(path, syntax, f"<{syntax.own_type}>", members, [it["generics"]])
            return
        if generics.arguments():
            needs = replace(generics, declarations=[*generics.declarations, f"It: ?Sized + {bound}"]).head("needs")
            call = f"needs::<{', '.join([*generics.names, syntax.own_type])}>()"
            yield Use(f"{path}::{name}", f"{generics.head('it')} {{ {needs} {{}} {call} }}")
        else:
            # The compiler checks a bound without generic parameters where it is declared.
            yield Use(f"{path}::{name}", f"fn it() where {syntax.own_type}: {bound} {{}}")
        for member, value in types.items():
            projected = f"<{syntax.own_type} as {bound}>::{member}"
            same = attempt(
                f"{path}::{name}",
                lambda: generics.head("it", f"it: *const {projected}", f"*const {syntax.type(value)}") + " { it }",
                "",
            )
            yield from [same] if same.code else []

    def trait(self, path: str, it: Json) -> Iterator[Use]:
        bound = path + self.syntax.generics(it["generics"]).arguments()
        syntax = replace(self.syntax, own_type="It")
        arguments = [{"type": {"generic": name}} for name in syntax.generics(it["generics"]).names]
        trait = {"id": self.id_of(it), "args": {"angle_bracketed": {"args": arguments, "constraints": []}}}
        bounds = [{"trait_bound": {"trait": trait, "generic_params": [], "modifier": "none"}}]
        implementor = {
            "params": [{"name": "It", "kind": {"type": {"bounds": bounds, "is_synthetic": False}}}],
            "where_predicates": [],
        }
        members = [(item["name"], *variant(item["inner"])) for item in map(self.get, it["items"])]
        yield from self.members(path, syntax, f"<It as {bound}>", members, [it["generics"], implementor])

    def id_of(self, trait: Json) -> int:
        return next(int(id) for id, item in self.crate["index"].items() if item["inner"].get("trait") is trait)

    def members(
        self, path: str, syntax: Syntax, owner: str, members: list[tuple[str, str, Json]], scopes: list[Json]
    ) -> Iterator[Use]:
        head = syntax.generics(*scopes).head("it")
        for member, kind, it in members:
            name, callee = f"{path}::{member}", f"{owner}::{identifier(member)}"
            exists = f"{head} {{ let _ = {callee}; }}"
            if kind == "function":
                yield attempt(name, lambda: self.call(syntax, callee, it, scopes), exists)
            elif kind == "assoc_const":
                yield attempt(name, lambda: self.value(syntax, callee, it["type"], scopes), exists)
            else:
                yield Use(name, f"{head} {{ let _: *const {callee}; }}")

    def value(self, syntax: Syntax, path: str, type: Json, scopes: list[Json]) -> str:
        return f"{syntax.generics(*scopes).head('it')} {{ let _: &{syntax.type(type)} = &{path}; }}"

    def call(self, syntax: Syntax, callee: str, it: Json, scopes: list[Json]) -> str:
        """A function with the released signature that forwards its arguments."""
        generics, inputs, result = syntax.generics(*scopes, it["generics"]), it["sig"]["inputs"], syntax
        types = [syntax.type(type) for _, type in inputs]
        if inputs and inputs[0][0] == "self" and types[0].startswith("&'_ "):
            # A method's result borrows from `self`. The lifetime must be explicit when `self` is a normal argument.
            result = replace(syntax, elided="'own")
            generics.lifetimes.append("'own")
            types[0] = result.type(inputs[0][1])
        output = result.type(it["sig"]["output"]) if it["sig"]["output"] else ""
        head = generics.head("it", ", ".join(f"a{at}: {type}" for at, type in enumerate(types)), output)
        explicit = listed("::<", syntax.generics(it["generics"]).names, ">")
        call = f"{callee}{explicit}({', '.join(f'a{at}' for at in range(len(types)))})"
        if it["header"]["is_async"]:
            return f"async {head} {{ {call}.await }}"
        return f"{'const ' * it['header']['is_const']}{head} {{ {call} }}"


def attempt(name: str, write: Callable[[], str], weaker: str) -> Use:
    """The use that `write` returns, or a weaker use if it needs a type that another crate cannot name."""
    try:
        return Use(name, write())
    except Unnameable:
        return Use(name, weaker)
