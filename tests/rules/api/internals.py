"""Finds the new visible items of internal crates. A release would have to keep them forever."""

import re
from collections import defaultdict
from collections.abc import Collection, Iterator

from items import Foreign, Item, Workspace
from listing import Listing, label

# The crates that users are meant to call, by the names of their libraries. All others are internal.
PUBLIC_CRATES = ("graven", "wal", "engine", "api", "admin_api")
ADVICE = "new and visible in an internal crate; make it `pub(crate)`, or `#[doc(hidden)]` if another crate needs it"
# The label of a fact about a method, a constant, an associated type, a field or a variant.
MEMBER = re.compile(r"(?:fn|const|type|field|literal|variant) ([\w.]+)")


def additions(listings: list[Listing], workspace: Workspace, public_crates: Collection[str] = PUBLIC_CRATES) -> list[str]:
    """A message for each visible path or member that no listing has, and that no public crate offers.

    The check compares items, not their paths. So a released item may move to another crate, or get a new name.
    """
    released = released_members(listings, workspace)
    visible = [
        (path, workspace.renamed_type(target) or target)
        for crate in workspace.crates
        for path, target in visible_paths(workspace, crate.name, crate.item(crate.document["root"]), ())
    ]
    offered = {item for path, item in visible if path.split("::")[0] in public_crates}
    new = set()
    for path, item in visible:
        if item in offered:
            continue
        if item not in released:
            new.add(path)
        elif isinstance(item, Item):
            new |= {f"{workspace.names[item]}::{name}" for name in new_members(item, released[item])}
    return [f"{path}: {ADVICE}" for path in sorted(new)]


def released_members(listings: list[Listing], workspace: Workspace) -> dict[Item | Foreign, set[str]]:
    """The items that the released paths name today, each with the names of its released members."""
    released: dict[Item | Foreign, set[str]] = defaultdict(set)
    for listing in listings:
        for path, facts in listing.items():
            names = {match[1] for fact in facts if (match := MEMBER.fullmatch(label(fact)))}
            for target in workspace.lookup(path):
                released[workspace.renamed_type(target) or target] |= names
    return released


def visible_paths(workspace: Workspace, path: str, target: Item | Foreign,
                  enclosing: tuple[Item, ...]) -> Iterator[tuple[str, Item | Foreign]]:
    """The paths from `path` on that lead through nothing hidden. A module counts only by its contents."""
    if isinstance(target, Item) and target.is_hidden:
        return
    if isinstance(target, Foreign) or target.kind != "module":
        yield path, target
    elif target not in enclosing:
        for name, child in workspace.exports(target, with_hidden=False):
            yield from visible_paths(workspace, f"{path}::{name}", child, (*enclosing, target))


def new_members(item: Item, released: set[str]) -> Iterator[str]:
    """The visible members that are not released. A field of a variant is called `Variant.field`, as in a listing."""
    for member in visible_members(item):
        if member.name not in released:
            yield member.name
        elif member.kind == "variant":
            names = (f"{member.name}.{field.name}" for field in visible_members(member))
            yield from (name for name in names if name not in released)


def visible_members(item: Item) -> list[Item]:
    """The fields, variants and associated items. The implementation of a trait adds no member."""
    match item.kind:
        case "trait":
            numbers = item.inner["items"]
        case "enum":
            numbers = item.inner["variants"] + inherent_items(item)
        case "struct" | "union":
            numbers = fields(item) + inherent_items(item)
        case "variant":
            numbers = fields(item)
        case _:
            numbers = []
    return [member for member in item.children(numbers) if not member.is_hidden]


def fields(item: Item) -> list[int | None]:
    match item.inner.get("kind", {"plain": item.inner}):
        case {"tuple": numbers}:
            return numbers
        case {"plain": body} | {"struct": body}:
            return body["fields"]
    return []


def inherent_items(item: Item) -> list[int]:
    impls = [impl for impl in item.children(item.inner["impls"]) if not impl.inner["trait"] and not impl.is_hidden]
    return [number for impl in impls for number in impl.inner["items"]]
