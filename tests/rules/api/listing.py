"""The listing of a release: each public path, followed by its facts. Compares a listing with today's crates."""

import re

from facts import Facts
from items import Workspace

Listing = dict[str, set[str]]

# Facts with these beginnings share a line, to keep the file short.
JOINED = ("impl ", "literal ", "required ", "field ")
SEPARATOR = " | "
PATH = re.compile(r"(?<![\w:])\w+(?:::\w+)+")
SHARED_RECEIVER = re.compile(r"\((?:&(?=self\b)|self: &'\w+ (?=Self\b))")


def describe(workspace: Workspace) -> Listing:
    """Leaves out the items that are public only for other crates of the workspace, and so are no promise."""
    offered = Workspace(crate.without_hidden() for crate in workspace.crates)
    facts, offered_facts = Facts(workspace), Facts(offered)
    listing = {}
    for path in workspace.paths.keys() & offered.paths.keys():
        labels = {label(fact) for fact in offered_facts.of_path(path, with_definition=False)}
        listing[path] = {fact for fact in facts.of_path(path, with_definition=False) if label(fact) in labels}
    return listing


def as_text(listing: Listing) -> str:
    lines = []
    for path, facts in sorted(listing.items()):
        own = sorted(fact for fact in facts if not fact.startswith(JOINED))
        for start in JOINED:
            if joined := sorted(fact.removeprefix(start) for fact in facts if fact.startswith(start)):
                own.append(start + SEPARATOR.join(joined))
        lines += [f"{path} {own[0]}"] if len(own) == 1 else [path, *(f" {line}" for line in own)]
    return "".join(f"{line}\n" for line in lines)


def parse(text: str) -> Listing:
    listing: Listing = {}
    facts: set[str] = set()
    for line in text.splitlines():
        path, _, rest = line.partition(" ")
        if path:
            facts = listing.setdefault(path, set())
        if start := next((start for start in JOINED if rest.startswith(start)), ""):
            facts |= {start + part for part in rest.removeprefix(start).split(SEPARATOR)}
        elif rest:
            facts.add(rest)
    return listing


def breaks(released: Listing, workspace: Workspace) -> list[str]:
    """A message for each fact of a release that does not hold today."""
    facts = Facts(workspace)

    def current_name(match: re.Match[str]) -> str:
        """Items move, so each type in a released fact is replaced by what its path names today."""
        for target in workspace.lookup(match[0]):
            if definition := workspace.renamed_type(target):
                return workspace.names[definition]
        aliased = [fact[2:] for fact in facts.of_path(match[0], with_definition=False) if fact.startswith("= ")]
        return aliased[0] if aliased else match[0]

    messages = []
    for path, old in sorted(released.items()):
        new = facts.of_path(path, with_definition=True)
        if not new:
            messages.append(f"{path}: missing")
            continue
        comparable = {unordered(fact) for fact in new}
        is_trait = any(fact.startswith("supertraits") for fact in old)
        if not is_trait:
            # Calls of a method with `&mut self` still compile if it takes `&self`. Impls of a trait would not.
            comparable |= {SHARED_RECEIVER.sub(r"\g<0>mut ", fact) for fact in comparable}
        for fact in sorted(old):
            if not fact.startswith("required ") and unordered(PATH.sub(current_name, fact)) not in comparable:
                similar = sorted(other for other in new if label(other) == label(fact))
                messages.append("\n    today: ".join([f"{path}: lost `{fact}`", *similar[:3]]))
        if is_trait:
            messages += [f"{path}: new `{fact}`" for fact in sorted(new - old) if fact.startswith("required ")]
    return messages


def unordered(fact: str) -> str:
    """Sorts each sum of plain bounds again, since a renamed trait may have another place in it."""
    return re.sub(r"[\w:?']+(?: \+ [\w:?']+)+", lambda match: " + ".join(sorted(match[0].split(" + "))), fact)


def label(fact: str) -> str:
    """What a fact is about, such as `fn open`."""
    return re.split(r"[(<{=]|: ", fact.removeprefix("async ").removeprefix("unsafe "))[0].strip()
