"""Merges rustdoc's JSON output for several crates, so that re-exports between them can be followed.

Each document numbers its items by itself. The merged one names an item by the path of its
definition, which is the same in the crate that defines it and in those that use it.
"""

from collections.abc import Iterator
from typing import Any

# Keys whose value is an id, or a list that can contain ids.
ID_KEYS = {"id", "items", "impls", "fields", "variants", "tuple"}


def rename_ids(value: Any, names: dict[int, str], crate: str, is_id: bool = False) -> Any:
    if isinstance(value, dict):
        return {key: rename_ids(one, names, crate, key in ID_KEYS) for key, one in value.items()}
    if isinstance(value, list):
        return [rename_ids(one, names, crate, is_id) for one in value]
    if is_id and isinstance(value, int):
        return names.get(value) or f"{crate} {value}"
    return value


def named_types(impl: Any) -> Iterator[str]:
    """Yields the ids of the types under which rustdoc lists an implementation of a trait."""
    arguments = (impl["trait"]["args"] or {}).get("angle_bracketed", {}).get("args", [])
    for type_ in [impl["for"], *(one["type"] for one in arguments if "type" in one)]:
        while "borrowed_ref" in type_:
            type_ = type_["borrowed_ref"]["type"]
        if "resolved_path" in type_:
            yield type_["resolved_path"]["id"]


def merge(documents: list[Any]) -> Any:
    """Returns one document with all items. Its `roots` has the root module of each crate."""
    crates = [document["index"][str(document["root"])]["name"] for document in documents]
    merged: Any = {"index": {}, "paths": {}, "roots": {}}
    for crate, document in zip(crates, documents):
        names = {}
        for id_, summary in document["paths"].items():
            first, *rest = summary["path"]
            names[int(id_)] = name = f"{summary['kind']} {'::'.join(summary['path'])}"
            # An item that moves from `zkd` to `zkd_state` keeps its path.
            public = first.split("_")[0] if first in crates else first
            merged["paths"][name] = {"path": [public, *rest]}
        for item in document["index"].values():
            if item["crate_id"] == 0 or "impl" in item["inner"]:
                renamed = rename_ids(item, names, crate)
                merged["index"][renamed["id"]] = renamed
        merged["roots"][crate] = names[document["root"]]
    # The crate of a type does not know the implementations in later crates.
    for id_, item in merged["index"].items():
        impl = item["inner"].get("impl")
        if impl and impl["trait"] and not impl["blanket_impl"]:
            for owner in filter(None, map(merged["index"].get, named_types(impl))):
                (content,) = owner["inner"].values()
                if id_ not in content.get("impls", [id_]):
                    content["impls"].append(id_)
    return merged
