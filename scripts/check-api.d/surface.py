"""Derives the public surface of a crate from rustdoc's JSON output, and compares two surfaces.

A surface is a set of facts that other programs can rely on, so a compatible change only adds facts.
Signatures name types without their modules, so that a private move changes no fact. The values of
constants, and the members of types that have no public path, are not covered.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

# Implemented by the compiler, and either unstable or hardly ever relied on.
IGNORED_TRAITS = {
    "Freeze", "RefUnwindSafe", "StructuralPartialEq", "TrivialClone", "Unpin", "UnsafeUnpin",
    "UnwindSafe",
}  # fmt: skip
# Kinds of facts that describe a name instead of introducing one.
PROPERTIES = {"impl", "exhaustive", "requires", "const-fn"}
TYPE_KINDS = {"struct", "enum", "trait"}


class Fact(NamedTuple):
    """One property of a public path, such as its signature or a trait that it implements."""

    path: str
    kind: str
    detail: str = ""


def tagged(value: Any) -> tuple[str, Any]:
    """Splits a serialized Rust enum into its variant and its content."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


def angled(parts: Iterable[str]) -> str:
    text = ", ".join(parts)
    return f"<{text}>" if text else ""


class Syntax:
    """Formats types and signatures, without parameter names."""

    def __init__(self, paths: dict[str, Any], self_name: str = "Self") -> None:
        self.paths, self.self_name = paths, self_name

    def path(self, path: Any) -> str:
        known = self.paths.get(path["id"])
        parts = known["path"] if known else path["path"].split("::")
        name = parts[-1]
        if name in ("Error", "Instant", "Write") and len(parts) > 1:
            name = f"{parts[1] if parts[0] in ('std', 'core') else parts[0]}::{name}"
        kind, args = tagged(path["args"] or "")
        if kind == "parenthesized":
            return name + self.call(args["inputs"], args["output"])
        if kind == "angle_bracketed":
            bound = [f"{c['name']} = {self.type(c['binding'])}" for c in args["constraints"]]
            return name + angled([*map(self.type, args["args"]), *bound])
        return name

    def call(self, inputs: Iterable[Any], output: Any) -> str:
        result = f" -> {self.type(output)}" if output else ""
        return f"({', '.join(map(self.type, inputs))}){result}"

    def bounds(self, bounds: list[Any]) -> str:
        return " + ".join(sorted(map(self.type, bounds)))

    def type(self, value: Any) -> str:
        """Formats a type, a generic argument or a bound."""
        kind, inner = tagged(value)
        match kind:
            case "primitive" | "generic" | "lifetime" | "outlives" | "param":
                return self.self_name if inner == "Self" else inner
            case "type" | "equality":
                return self.type(inner)
            case "const":
                return inner["expr"]
            case "resolved_path":
                return self.path(inner)
            case "trait_bound":
                return "?" * (inner["modifier"] == "maybe") + self.path(inner["trait"])
            case "borrowed_ref" | "raw_pointer":
                lifetime = f"{inner['lifetime']} " if inner.get("lifetime") else ""
                sigil = "&" if kind == "borrowed_ref" else "*"
                return sigil + lifetime + "mut " * inner["is_mutable"] + self.type(inner["type"])
            case "tuple":
                return self.call(inner, None)
            case "slice":
                return f"[{self.type(inner)}]"
            case "array":
                return f"[{self.type(inner['type'])}; {inner['len']}]"
            case "impl_trait" | "constraint":
                return f"impl {self.bounds(inner)}"
            case "use":
                return f"use<{self.bounds(inner)}>"
            case "dyn_trait":
                return "dyn " + " + ".join(sorted(self.path(t["trait"]) for t in inner["traits"]))
            case "function_pointer":
                return "fn" + self.signature(inner["sig"])
            case "qualified_path":
                return f"{self.type(inner['self_type'])}::{inner['name']}"
        raise KeyError(kind)

    def signature(self, signature: Any) -> str:
        return self.call((type_ for _, type_ in signature["inputs"]), signature["output"])

    def generics(self, generics: Any) -> str:
        bounds = defaultdict(list)
        for parameter in generics["params"]:
            _, inner = tagged(parameter["kind"])
            if not inner.get("is_synthetic"):
                bounds[parameter["name"]] = list(inner.get("bounds", []))
        for predicate in generics["where_predicates"]:
            if inner := predicate.get("bound_predicate"):
                bounds[self.type(inner["type"])] += inner["bounds"]
        return angled(f"{name}: {self.bounds(of)}" if of else name for name, of in bounds.items())


class Crate:
    """One crate of a merged document (see `crates`), including its hidden items."""

    def __init__(self, document: Any, name: str) -> None:
        self.items = document["index"]
        self.syntax = Syntax(document["paths"])
        self.root = self.items[document["roots"][name]]

    def children(self, module: Any) -> Iterator[tuple[str, str]]:
        own = [self.items[child] for child in module["inner"]["module"]["items"]]
        # A module's own submodule shadows one of the same name that a glob imports.
        submodules = {item["name"] for item in own if "module" in item["inner"]}
        for child in module["inner"]["module"]["items"]:
            use = self.items[child]["inner"].get("use")
            if use is None:
                yield self.items[child]["name"], child
            elif use["is_glob"]:
                for name, id_ in self.children(self.items[use["id"]]):
                    if name not in submodules or "module" not in self.items[id_]["inner"]:
                        yield name, id_
            else:
                yield use["name"], use["id"]

    def walk(self, path: str, modules: list[Any]) -> Iterator[tuple[str, str]]:
        """Yields every public path below the last of `modules`, with its item's id."""
        for name, child in self.children(modules[-1]):
            yield f"{path}::{name}", child
            item = self.items.get(child)
            if item and "module" in item["inner"] and item not in modules:
                yield from self.walk(f"{path}::{name}", [*modules, item])

    def surface(self, released: set[Fact], supported: tuple[str, ...]) -> set[Fact]:
        """Returns all facts. A type's members are listed under only one of its paths."""
        listed = {fact.path for fact in released if fact.kind in TYPE_KINDS}
        paths_by_id = defaultdict(set)
        for path, id_ in self.walk(self.root["name"], [self.root]):
            paths_by_id[id_].add(path)
        facts: set[Fact] = set()
        for id_, paths in paths_by_id.items():
            item = self.items.get(id_)
            program = self.syntax.paths.get(id_, {"path": [self.root["name"]]})["path"][0]
            if item is None or program != self.root["name"]:
                facts.update(Fact(path, "reexport") for path in paths)
                continue
            if tagged(item["inner"])[0] in TYPE_KINDS:
                # Old names have segments that the path of the definition lacks.
                defined = set(self.syntax.paths[id_]["path"])
                foreign = {p: len(set(p.split("::")) - defined) for p in paths}
                *_, main = min(
                    (p not in listed, not p.startswith(supported), foreign[p], p) for p in paths
                )
                facts.update(Fact(path, "alias", main) for path in paths - {main})
                paths = {main}
            for path in paths:
                facts.update(self.describe(path, item, self.syntax))
        return facts

    def describe(self, path: str, item: Any, syntax: Syntax) -> Iterator[Fact]:
        kind, inner = tagged(item["inner"])
        match kind:
            case "function":
                words = [f"{w} " for w in ("async", "unsafe") if inner["header"][f"is_{w}"]]
                text = syntax.generics(inner["generics"]) + syntax.signature(inner["sig"])
                is_method = any(name == "self" for name, _ in inner["sig"]["inputs"])
                yield Fact(path, "method" if is_method else "fn", "".join(words) + text)
                if inner["header"]["is_const"]:
                    yield Fact(path, "const-fn")
            case "constant" | "assoc_const" | "static" | "type_alias":
                yield Fact(path, kind, syntax.type(inner["type"]))
            case "struct_field":
                yield Fact(path, "field", syntax.type(inner))
            case "assoc_type":
                yield Fact(path, kind, syntax.bounds(inner["bounds"]))
            case "struct" | "enum" | "variant":
                yield from self.describe_data(path, item)
            case "trait":
                yield Fact(path, kind, syntax.generics(inner["generics"]))
                required = list(map(syntax.type, inner["bounds"]))
                for member in (self.items[id_] for id_ in inner["items"]):
                    yield from self.describe(f"{path}::{member['name']}", member, syntax)
                    _, content = tagged(member["inner"])
                    if not (content.get("has_body") or content.get("value")):
                        required.append(member["name"])
                yield Fact(path, "requires", " ".join(sorted(required)))
            case _:
                yield Fact(path, kind)

    def describe_data(self, path: str, item: Any) -> Iterator[Fact]:
        kind, inner = tagged(item["inner"])
        generics = "" if kind == "variant" else self.syntax.generics(inner["generics"])
        shape, content = ("enum", inner["variants"]) if kind == "enum" else tagged(inner["kind"])
        yield Fact(path, kind, shape if kind == "variant" else generics)
        # None stands for a private field.
        ids = content or []
        if isinstance(content, dict):
            ids = content["fields"] + [None] * content["has_stripped_fields"]
        members = [self.items[id_] for id_ in ids if id_ is not None]
        for member in members:
            yield from self.describe(f"{path}::{member['name']}", member, self.syntax)
        if None not in ids and "non_exhaustive" not in item["attrs"]:
            yield Fact(path, "exhaustive", " ".join(sorted(one["name"] for one in members)))
        for id_ in inner.get("impls", []):
            yield from self.describe_impl(path, item["id"], self.items[id_]["inner"]["impl"])

    def describe_impl(self, path: str, owner: str, impl: Any) -> Iterator[Fact]:
        if impl["blanket_impl"] or impl["is_negative"]:
            return
        syntax = Syntax(self.syntax.paths, self.syntax.type(impl["for"]))
        members = [self.items[id_] for id_ in impl["items"] if id_ in self.items]
        if impl["trait"] is None:
            for member in members:
                yield from self.describe(f"{path}::{member['name']}", member, syntax)
        elif (text := syntax.path(impl["trait"])) not in IGNORED_TRAITS:
            types = [(one["name"], one["inner"].get("assoc_type")) for one in members]
            text += angled(f"{name} = {syntax.type(of['type'])}" for name, of in types if of)
            if impl["for"].get("resolved_path", {}).get("id") != owner:
                text += f" for {syntax.self_name}"
            yield Fact(path, "impl", text)


def is_listed(path: str, names: set[str]) -> bool:
    """Returns true if `names` contains the path, or the type or module that it belongs to."""
    parts = path.split("::")
    return any("::".join(parts[:count]) in names for count in range(1, len(parts) + 1))


def promises(facts: set[Fact], internal: set[str], supported: tuple[str, ...]) -> set[Fact]:
    """Returns the facts that a release must keep. In hidden modules, types may gain members."""
    closed = ("exhaustive", "requires")
    public = (fact for fact in facts if not is_listed(fact.path, internal))
    return {fact for fact in public if fact.kind not in closed or fact.path.startswith(supported)}


def group(facts: set[Fact]) -> dict[tuple[str, str], str]:
    details = defaultdict(list)
    for path, kind, detail in sorted(facts):
        details[path, kind].append(detail)
    return {key: " | ".join(texts) for key, texts in details.items()}


def dump(facts: set[Fact]) -> str:
    lines = (f"{path} {kind} {details}" for (path, kind), details in group(facts).items())
    return "".join(f"{line.rstrip()}\n" for line in lines)


def parse(lines: Iterable[str]) -> set[Fact]:
    rows = (Fact(*line.split(" ", 2)) for line in lines)
    return {row._replace(detail=detail) for row in rows for detail in row.detail.split(" | ")}


def problems(
    released: set[Fact], current: set[Fact], internal: set[str], supported: tuple[str, ...]
) -> Iterator[str]:
    """Yields one line for each broken promise and each name that must not be added."""
    before, now = group(released), group(current)
    for path, kind, detail in sorted(released - current):
        found = now.get((path, kind))
        if kind == "exhaustive":
            yield f"{path}: breaks literals or exhaustive matches, which list only: {detail}"
        elif found is None or kind == "impl":
            yield f"{path}: removed: {kind} {detail}"
        else:
            yield f"{path}: changed: {kind} {detail} is now {found}"
    added = [key for key in now if key not in before and key[1] not in PROPERTIES]
    new_paths = {path for path, _ in added}
    for path, kind in added:
        if is_listed(path, internal):
            continue
        if f"{path}::".startswith(supported):
            if kind in ("struct", "enum") and (path, "exhaustive") in now:
                yield f"{path}: new {kind}: make it private or #[non_exhaustive]"
        elif not is_listed(path.rpartition("::")[0], new_paths):
            yield f"{path}: new in a hidden module: make it private, or list it in internal.txt"
    for path in sorted(internal - new_paths):
        yield f"{path}: not a new public name: remove it from internal.txt"
