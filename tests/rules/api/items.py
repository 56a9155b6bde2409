"""The items of several crates, read from rustdoc's JSON, and the public paths that lead to them."""

import copy
import json
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

# The version of the JSON that this code reads. It changes with some releases of Rust.
FORMAT_VERSION = 61
PUBLIC_CRATE = "graven"
TYPE_KINDS = ("struct", "enum", "union", "trait")

Json = dict[str, Any]


@dataclass(eq=False)
class Crate:
    name: str
    document: Json = field(repr=False)

    @staticmethod
    def read(file: Path) -> Crate:
        return Crate(file.stem, json.loads(file.read_bytes()))

    def item(self, number: int) -> Item:
        return Item(self, number)

    def without_hidden(self) -> Crate:
        """A copy whose modules and `impl` blocks lack the `#[doc(hidden)]` items that are not deprecated."""
        document = copy.deepcopy(self.document)
        hidden = {
            data["id"] for data in document["index"].values()
            if {"other": "#[doc(hidden)]"} in data["attrs"] and not data["deprecation"]
        }
        hidden |= {data["id"] for data in document["index"].values() if data["inner"].get("use", {}).get("id") in hidden}
        for data in document["index"].values():
            if parent := data["inner"].get("module") or data["inner"].get("impl"):
                parent["items"] = [] if data["id"] in hidden else [n for n in parent["items"] if n not in hidden]
        return Crate(self.name, document)


@dataclass(frozen=True)
class Item:
    crate: Crate
    number: int

    @property
    def data(self) -> Json:
        return self.crate.document["index"][str(self.number)]

    @property
    def name(self) -> str:
        return self.data["name"]

    @property
    def kind(self) -> str:
        return next(iter(self.data["inner"]))

    @property
    def inner(self) -> Any:
        return self.data["inner"][self.kind]

    @property
    def is_exhaustive(self) -> bool:
        return "non_exhaustive" not in self.data["attrs"]

    def children(self, numbers: Iterable[int | None]) -> list[Item]:
        """The items with these numbers. A private field of a tuple has no number."""
        return [self.crate.item(number) for number in numbers if number is not None]


@dataclass(frozen=True)
class Foreign:
    """An item of a crate that is not compared, such as the standard library."""

    path: tuple[str, ...]


class Workspace:
    def __init__(self, crates: Iterable[Crate]) -> None:
        self.crates = list(crates)
        self.definitions: dict[tuple[str, ...], Item] = {}
        for crate in self.crates:
            if (version := crate.document["format_version"]) != FORMAT_VERSION:
                raise ValueError(f"rustdoc wrote format {version}, and tests/rules/api reads {FORMAT_VERSION}; "
                                 "use the Rust of `rust-version`, or adapt tests/rules/api")
            for number, summary in crate.document["paths"].items():
                if summary["crate_id"] == 0 and number in crate.document["index"]:
                    self.definitions[summary["kind"], *summary["path"]] = crate.item(int(number))
        # A path can name one item in each namespace, for example a module and a function.
        self.paths: dict[str, list[Item | Foreign]] = {}
        for crate in self.crates:
            self.add_paths(crate.name, crate.item(crate.document["root"]), ())
        self.names = self.choose_names()

    def find(self, crate: Crate, number: int) -> Item | Foreign | None:
        """The definition that a number in `crate`'s document refers to. rustdoc leaves out some private items."""
        if (summary := crate.document["paths"].get(str(number))) is not None:
            return self.definitions.get((summary["kind"], *summary["path"])) or Foreign(tuple(summary["path"]))
        return crate.item(number) if str(number) in crate.document["index"] else None

    def exports(self, module: Item, enclosing: tuple[Item, ...] = ()) -> list[tuple[str, Item | Foreign]]:
        """The public names of a module, or the variants of an enum. A name hides the same name from a glob."""
        if module.kind == "enum":
            return [(variant.name, variant) for variant in module.children(module.inner["variants"])]
        named: list[tuple[str, Item | Foreign]] = []
        from_globs: list[tuple[str, Item | Foreign]] = []
        for child in module.children(module.inner["items"]):
            if child.kind == "use":
                target = self.find(child.crate, child.inner["id"]) if child.inner["id"] is not None else None
                target = target or Foreign(tuple(child.inner["source"].split("::")))
                if not child.inner["is_glob"]:
                    named.append((child.inner["name"], target))
                elif isinstance(target, Foreign):
                    from_globs.append(("*", target))
                elif target not in enclosing:
                    from_globs += self.exports(target, (*enclosing, module))
            elif child.kind != "impl" and not (child.kind == "module" and child.inner["is_stripped"]):
                named.append((child.name, child))
        taken = {(name, namespace(target)) for name, target in named}
        return named + [(name, target) for name, target in from_globs if (name, namespace(target)) not in taken]

    def add_paths(self, path: str, target: Item | Foreign, enclosing: tuple[Item, ...]) -> None:
        if target in self.paths.setdefault(path, []):
            return
        self.paths[path].append(target)
        if isinstance(target, Item) and target.kind == "module" and target not in enclosing:
            for name, child in self.exports(target):
                self.add_paths(f"{path}::{name}", child, (*enclosing, target))

    def renamed_type(self, target: Item | Foreign | None) -> Item | None:
        """The type or trait itself, also behind aliases that only give it another name."""
        if not isinstance(target, Item) or target.kind != "type_alias":
            return target if isinstance(target, Item) and target.kind in TYPE_KINDS else None
        if (path := target.inner["type"].get("resolved_path")) is None:
            return None
        parameters = [
            {"lifetime": parameter["name"]} if "lifetime" in parameter["kind"] else {"type": {"generic": parameter["name"]}}
            for parameter in target.inner["generics"]["params"]
        ]
        return self.renamed_type(self.find(target.crate, path["id"])) if arguments_of(path) == parameters else None

    def choose_names(self) -> dict[Item, str]:
        """One public path for each type and trait. A type without one is called `crate::_::Name`."""
        candidates = [
            ((not path.startswith(f"{PUBLIC_CRATE}::"), target != found, not path.startswith(f"{found.crate.name}::"),
              path.count("::"), path), found)
            for path, targets in self.paths.items() for target in targets if (found := self.renamed_type(target))
        ]
        names: dict[Item, str] = {}
        for rank, found in sorted(candidates, key=lambda candidate: candidate[0]):
            names.setdefault(found, rank[-1])
        for item in self.definitions.values():
            if item.kind in TYPE_KINDS and item not in names:
                names[item] = f"{item.crate.name}::_::{item.name}"
                self.paths.setdefault(names[item], []).append(item)
        return names

    def lookup(self, path: str) -> list[Item | Foreign]:
        """What a path of a listing names today. A type that had no public path may have one."""
        if path in self.paths or "::_::" not in path:
            return self.paths.get(path, [])
        crate, name = path.split("::_::")
        return [item for item in self.names if (item.crate.name, item.name) == (crate, name)]

    def impls(self) -> Iterator[Item]:
        for crate in self.crates:
            for data in crate.document["index"].values():
                if "impl" in data["inner"] and data["crate_id"] == 0:
                    yield crate.item(data["id"])


def namespace(target: Item | Foreign) -> str:
    kind = target.kind if isinstance(target, Item) else "foreign"
    return "value" if kind in ("function", "constant", "static") else "macro" if "macro" in kind else "type"


def arguments_of(path: Json) -> list[Json]:
    """The generic arguments in angle brackets."""
    arguments = path["args"]
    return arguments["angle_bracketed"]["args"] if arguments and "angle_bracketed" in arguments else []
