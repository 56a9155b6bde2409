"""What a user of each public path can rely on, as lines of text.

A compatible change only adds facts. So an exhaustive enum has one fact that names all its variants, and a struct that
can be constructed has one that names all its fields. The exception is `required`: a trait may lose those, but not
gain them.
"""

from collections import defaultdict
from dataclasses import replace

from items import Foreign, Item, Json, Workspace
from signatures import Scope, foreign_name, in_brackets

# rustdoc lists these too, but stable Rust cannot name them.
UNSTABLE_TRAITS = ("Freeze", "UnsafeUnpin", "StructuralPartialEq", "TrivialClone")


class Facts:
    def __init__(self, workspace: Workspace) -> None:
        self.workspace = workspace
        self.of_impls: defaultdict[Item, set[str]] = defaultdict(set)
        for impl in workspace.impls():
            self.add_impl(impl)

    def of_path(self, path: str, *, with_definition: bool) -> set[str]:
        """`with_definition` adds the fields, methods and impls of a type also where `path` is not its chosen name."""
        facts: set[str] = set()
        for target in self.workspace.lookup(path):
            if isinstance(target, Foreign):
                facts.add(f"= {foreign_name(target.path)}")
            elif definition := self.workspace.renamed_type(target):
                is_chosen = self.workspace.names[definition] == path
                if with_definition or not is_chosen:
                    facts.add(f"= {self.workspace.names[definition]}")
                if with_definition or is_chosen:
                    facts |= self.of_definition(definition) | self.of_impls[definition]
                facts |= self.of_constructor(target)
            else:
                facts |= self.of_other(target)
        return facts

    def scope(self, item: Item) -> Scope:
        return Scope(self.workspace, item.crate).with_parameters(item.inner["generics"]["params"])

    def of_other(self, item: Item) -> set[str]:
        scope = Scope(self.workspace, item.crate)
        match item.kind:
            case "function":
                return of_function(scope, "", item.inner)
            case "constant":
                return {f"const: {scope.type(item.inner['type'])}"}
            case "static":
                return {f"static{' mut' * item.inner['is_mutable']}: {scope.type(item.inner['type'])}"}
            case "type_alias":
                scope = self.scope(item)
                return {f"={scope.declaration(item.inner['generics'])} {scope.type(item.inner['type'])}"}
        return {item.kind}

    def of_constructor(self, item: Item) -> set[str]:
        """The name of a unit or tuple struct is a value too, which an alias does not provide."""
        if item.kind != "struct" or not item.is_exhaustive:
            return set()
        scope = self.scope(item)
        generics = item.inner["generics"]
        name = self.workspace.names[item] + in_brackets(list(scope.parameters.values()))
        match item.inner["kind"]:
            case "unit":
                return {f"const: {name}"}
            case {"tuple": numbers} if None not in numbers:
                types = scope.types([one.inner for one in item.children(numbers)])
                return {f"fn{scope.declaration(generics)}({types}) -> {name}"}
        return set()

    def of_definition(self, item: Item) -> set[str]:
        scope = self.scope(item)
        generics = item.inner["generics"]
        facts = {f"{item.kind}{scope.declaration(generics)}{scope.conditions(generics)}"}
        if item.kind == "trait":
            return facts | of_trait(scope, item)
        if item.kind != "enum":
            return facts | of_fields(scope, item, "")
        variants = item.children(item.inner["variants"])
        if item.is_exhaustive:
            facts.add(f"exhaustive: {', '.join(sorted(variant.name for variant in variants))}")
        for variant in variants:
            facts |= of_fields(scope, variant, variant.name)
            if variant.inner["discriminant"]:
                facts.add(f"discriminant {variant.name}: {variant.inner['discriminant']['value']}")
        return facts

    def add_impl(self, impl: Item) -> None:
        """Gives the facts of an impl to its type, or else to the first of our types and traits that it mentions."""
        inner = impl.inner
        trait = inner["trait"]
        if inner["is_negative"] or (trait and trait["path"].split("::")[-1] in UNSTABLE_TRAITS):
            return
        # rustdoc repeats each blanket impl for each type. Those of foreign traits follow from the other impls.
        if inner["blanket_impl"] and not isinstance(self.workspace.find(impl.crate, trait["id"]), Item):
            return
        mentioned = self.mentioned(impl, [inner["for"], trait])
        if not mentioned:
            return
        owner = mentioned[0]
        generics = {"params": [], "where_predicates": []} if inner["blanket_impl"] else inner["generics"]
        scope = Scope(self.workspace, impl.crate).with_parameters(generics["params"])
        own_type = scope.type(inner["for"])
        target = "" if own_type == self.workspace.names[owner] else f" for {own_type}"
        scope = replace(scope, own_type=own_type)
        conditions = scope.conditions(generics)
        members = [] if inner["blanket_impl"] else impl.children(inner["items"])
        if trait:
            head = f"impl {scope.path(trait)}{target}{conditions}"
            types = [f"{head} has {one.name} = {scope.type(one.inner['type'])}" for one in members if one.kind == "assoc_type"]
            self.of_impls[owner] |= {head, *types}
        else:
            suffix = f" in impl{target}{conditions}" if target or conditions else ""
            self.of_impls[owner] |= {fact + suffix for member in members for fact in of_member(scope, member)}

    def mentioned(self, impl: Item, value: object) -> list[Item]:
        """Our types and traits in a part of an impl, in their order."""
        if isinstance(value, list):
            return [item for part in value for item in self.mentioned(impl, part)]
        if not isinstance(value, dict):
            return []
        found = self.workspace.renamed_type(self.workspace.find(impl.crate, value["id"])) if "id" in value else None
        own = [found] if found and found in self.workspace.names else []
        return own + self.mentioned(impl, list(value.values()))


def of_function(scope: Scope, name: str, function: Json) -> set[str]:
    signature = scope.function(name, function)
    return {signature, f"const fn {name}".strip()} if function["header"]["is_const"] else {signature}


def of_member(scope: Scope, member: Item) -> set[str]:
    match member.kind:
        case "function":
            return of_function(scope, member.name, member.inner)
        case "assoc_const":
            return {f"const {member.name}: {scope.type(member.inner['type'])}"}
    scope = scope.with_parameters(member.inner["generics"]["params"])
    return {f"type {member.name}: {' + '.join(scope.bounds(member.inner['bounds']))}".strip()}


def of_trait(scope: Scope, trait: Item) -> set[str]:
    facts = {f"supertraits: {' + '.join(scope.bounds(trait.inner['bounds'])) or 'none'}"}
    facts.add("unsafe to implement" if trait.inner["is_unsafe"] else "safe to implement")
    if trait.inner["is_dyn_compatible"]:
        facts.add("dyn compatible")
    default_fields = {"function": "has_body", "assoc_const": "value", "assoc_type": "type"}
    for member in trait.children(trait.inner["items"]):
        facts |= of_member(scope, member)
        if not member.inner[default_fields[member.kind]]:
            facts.add(f"required {member.name}")
    return facts


def of_fields(scope: Scope, item: Item, variant: str) -> set[str]:
    """The facts of a struct, a union or a variant."""
    match item.inner.get("kind", {"plain": item.inner}):
        case {"tuple": numbers}:
            shape = f"({', '.join('_' * len(numbers))})"
            is_complete = None not in numbers
        case {"plain": body} | {"struct": body}:
            numbers = body["fields"]
            shape = f" {{ {', '.join(sorted(one.name for one in item.children(numbers)))} }}"
            is_complete = not body["has_stripped_fields"]
        case _:
            numbers = []
            shape = ""
            is_complete = True
    prefix = f"{variant}." if variant else ""
    facts = {f"field {prefix}{one.name}: {scope.type(one.inner)}" for one in item.children(numbers)}
    if is_complete and item.is_exhaustive:
        facts.add(f"literal {variant or 'Self'}{shape}")
    elif variant:
        facts.add(f"variant {variant}")
    return facts
