"""Writes types and signatures so that equal text means the same type.

Aliases are expanded, a type has one name wherever it is defined, and generic parameters are numbered.
"""

from dataclasses import dataclass, field, replace
from typing import Any, Self

from items import Crate, Foreign, Item, Json, Workspace, arguments_of

STANDARD_CRATES = ("std", "core", "alloc")
# Names of the standard library that need no module to tell them apart.
SHORT_NAMES = frozenset("""Arc Box Clone Copy Debug Default Display Drop Duration Eq Fn FnMut FnOnce From Hash Into
    IntoIterator Iterator Option Ord PartialEq PartialOrd Path PathBuf RefUnwindSafe Send Sized String Sync Unpin
    UnwindSafe Vec""".split())
# rustdoc does not say what a foreign alias stands for. These are results with a fixed error type.
RESULT_ALIASES = {"std::io::Result": "std::io::Error", "std::fmt::Result": "std::fmt::Error", "anyhow::Result": "anyhow::Error"}


def foreign_name(path: tuple[str, ...]) -> str:
    """Private modules of the standard library are left out, because they change between releases of Rust."""
    if path[0] not in STANDARD_CRATES or len(path) < 3:
        return "::".join(path)
    if path[-1] in SHORT_NAMES or path[1:] == ("result", "Result"):
        return path[-1]
    return f"std::{path[1]}::{path[-1]}"


def in_brackets(parts: list[str]) -> str:
    return f"<{', '.join(parts)}>" if parts else ""


@dataclass(frozen=True)
class Scope:
    """A place in a crate, with the generic parameters that are visible there."""

    workspace: Workspace
    crate: Crate
    # The text for each generic parameter.
    parameters: dict[str, str] = field(default_factory=dict)
    # The type that is written as `Self`.
    own_type: str = ""

    def with_parameters(self, parameters: list[Json]) -> Self:
        names = dict(self.parameters)
        for parameter in declared(parameters):
            prefix = "'" if "lifetime" in parameter["kind"] else "T"
            names[parameter["name"]] = f"{prefix}{sum(name.startswith(prefix) for name in names.values())}"
        return replace(self, parameters=names)

    def lifetime(self, name: str) -> str:
        return self.parameters.get(name, name)

    def type(self, value: Json | str) -> str:
        text = self.spell_type(*next(iter(value.items()))) if isinstance(value, dict) else "_"
        return "Self" if text == self.own_type else text

    def types(self, values: list[Json]) -> str:
        return ", ".join(map(self.type, values))

    def spell_type(self, kind: str, value: Any) -> str:
        match kind:
            case "resolved_path":
                return self.path(value)
            case "generic":
                return self.parameters.get(value, value)
            case "primitive":
                return value
            case "tuple":
                return f"({self.types(value)}{',' * (len(value) == 1)})"
            case "slice":
                return f"[{self.type(value)}]"
            case "array":
                return f"[{self.type(value['type'])}; {self.parameters.get(value['len'], value['len'])}]"
            case "borrowed_ref":
                lifetime = self.lifetime(value["lifetime"] or "'_")
                prefix = "" if lifetime == "'_" else f"{lifetime} "
                return f"&{prefix}{'mut ' * value['is_mutable']}{self.type(value['type'])}"
            case "raw_pointer":
                return f"*{'mut' if value['is_mutable'] else 'const'} {self.type(value['type'])}"
            case "impl_trait":
                return f"impl {' + '.join(self.bounds(value))}"
            case "dyn_trait":
                traits = [self.with_parameters(one["generic_params"]).path(one["trait"]) for one in value["traits"]]
                lifetimes = [self.lifetime(value["lifetime"])] if value["lifetime"] else []
                return f"dyn {' + '.join(sorted(traits) + lifetimes)}"
            case "function_pointer":
                return f"{qualifiers(value['header'])}fn{self.with_parameters(value['generic_params']).call(value['sig'])}"
            case "qualified_path":
                trait = f" as {self.path(value['trait'])}" if value["trait"] else ""
                return f"<{self.type(value['self_type'])}{trait}>::{value['name']}{self.arguments(value['args'])}"
        raise ValueError(f"tests/rules/api does not know types of the kind {kind}")

    def path(self, path: Json) -> str:
        target = self.workspace.find(self.crate, path["id"])
        if isinstance(target, Item) and target.kind == "type_alias":
            return self.expand(target, [self.argument(argument) for argument in arguments_of(path)])
        if isinstance(target, Foreign):
            name = foreign_name(target.path)
            if name in RESULT_ALIASES:
                given = [self.argument(argument) for argument in arguments_of(path)] or ["()"]
                return f"Result{in_brackets([*given, RESULT_ALIASES[name]][:2])}"
        else:
            name = self.workspace.names.get(target, "") if target else ""
        return (name or path["path"].split("::")[-1]) + self.arguments(path["args"])

    def expand(self, alias: Item, arguments: list[str]) -> str:
        lifetimes = iter([argument for argument in arguments if argument.startswith("'")])
        others = iter([argument for argument in arguments if not argument.startswith("'")])
        inner = replace(self, crate=alias.crate, parameters={})
        for parameter in alias.inner["generics"]["params"]:
            if "lifetime" in parameter["kind"]:
                inner.parameters[parameter["name"]] = next(lifetimes, "'_")
            else:
                inner.parameters[parameter["name"]] = next(others, "") or inner.default(parameter)
        return inner.type(alias.inner["type"])

    def default(self, parameter: Json) -> str:
        """The default of a generic parameter, or nothing."""
        default = next(iter(parameter["kind"].values())).get("default")
        return self.type(default) if isinstance(default, dict) else default or ""

    def argument(self, argument: Json | str) -> str:
        match argument if isinstance(argument, dict) else {}:
            case {"lifetime": name}:
                return self.lifetime(name)
            case {"type": value}:
                return self.type(value)
            case {"const": value} | {"constant": value}:
                return self.parameters.get(value["expr"], value["expr"])
        return "_"

    def arguments(self, arguments: Json | None) -> str:
        match arguments:
            case {"parenthesized": call}:
                return f"({self.types(call['inputs'])}){self.output(call['output'])}"
            case {"angle_bracketed": angled}:
                parts = [text for text in map(self.argument, angled["args"]) if text != "'_"]
                return in_brackets(parts + sorted(map(self.constraint, angled["constraints"])))
        return ""

    def constraint(self, constraint: Json) -> str:
        binding = constraint["binding"]
        if "equality" in binding:
            return f"{constraint['name']} = {self.argument(binding['equality'])}"
        return f"{constraint['name']}: {' + '.join(self.bounds(binding['constraint']))}"

    def bounds(self, bounds: list[Json]) -> list[str]:
        texts = []
        for bound in bounds:
            match bound:
                case {"trait_bound": value}:
                    trait = self.with_parameters(value["generic_params"]).path(value["trait"])
                    texts.append("?" * (value["modifier"] == "maybe") + trait)
                case {"outlives": name}:
                    texts.append(self.lifetime(name))
                case {"use": captured}:
                    names = [next(iter(one.values())) for one in captured]
                    texts.append(f"use<{', '.join(self.parameters.get(name, name) for name in names)}>")
        return sorted(texts)

    def output(self, value: Json | None) -> str:
        return "" if value is None or value == {"tuple": []} else f" -> {self.type(value)}"

    def call(self, signature: Json) -> str:
        inputs = ["self: " * (name == "self") + self.type(value) for name, value in signature["inputs"]]
        receivers = {"self: Self": "self", "self: &Self": "&self", "self: &mut Self": "&mut self"}
        return f"({', '.join(receivers.get(text, text) for text in inputs)}){self.output(signature['output'])}"

    def declaration(self, generics: Json) -> str:
        """The list of generic parameters, without their bounds."""
        texts = []
        for parameter in declared(generics["params"]):
            text = self.parameters[parameter["name"]]
            if "const" in parameter["kind"]:
                text = f"const {text}: {self.type(parameter['kind']['const']['type'])}"
            texts.append(f"{text} = {default}" if (default := self.default(parameter)) else text)
        return in_brackets(texts)

    def conditions(self, generics: Json) -> str:
        """All bounds as one `where` clause."""
        found = set()
        for parameter in declared(generics["params"]):
            details = next(iter(parameter["kind"].values()))
            bounds = self.bounds(details.get("bounds", [])) + [self.lifetime(one) for one in details.get("outlives", [])]
            found |= {f"{self.parameters[parameter['name']]}: {bound}" for bound in bounds}
        for predicate in generics["where_predicates"]:
            match predicate:
                case {"bound_predicate": value}:
                    inner = self.with_parameters(value["generic_params"])
                    found |= {f"{inner.type(value['type'])}: {bound}" for bound in inner.bounds(value["bounds"])}
                case {"lifetime_predicate": value}:
                    found |= {f"{self.lifetime(value['lifetime'])}: {self.lifetime(one)}" for one in value["outlives"]}
        return f" where {', '.join(sorted(found))}" if found else ""

    def function(self, name: str, function: Json) -> str:
        generics = function["generics"]
        inner = self.with_parameters(generics["params"])
        head = f"{qualifiers(function['header'])}fn{' ' * bool(name)}{name}{inner.declaration(generics)}"
        return head + inner.call(function["sig"]) + inner.conditions(generics)


def declared(parameters: list[Json]) -> list[Json]:
    """Without the parameters that the compiler adds for `impl Trait`."""
    return [parameter for parameter in parameters if not parameter["kind"].get("type", {}).get("is_synthetic")]


def qualifiers(header: Json) -> str:
    return "async " * header["is_async"] + "unsafe " * header["is_unsafe"]
