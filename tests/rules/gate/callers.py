"""Finds the scripts, shell functions and cluster trials that neither the gate nor a campaign runs.

It follows names through code. Comments, docstrings, messages, arguments of linters and the bodies of shell functions
that nothing calls do not count. It does not evaluate the code, so any other use of a script's path counts as a call.
"""

import ast
import re
from collections.abc import Iterator
from posixpath import dirname, join, normpath

ROOTS = [".ci/run", "tests/campaigns"]
WITH_PARTS = [".ci/steps", "tests/campaigns", "tests/cluster/run", "tests/compat/run"]
TRIALS = "tests/cluster/trials/main.rs"
SHELL_FUNCTION = re.compile(r"^([\w-]+)\(\) [{(](?:([^\n]*; )[})] *$|(.*?)^[})]$)", re.MULTILINE | re.DOTALL)


def shell_code(text: str) -> str:
    text = re.sub(r"(^|[\s;&|])#.*", r"\1", text).replace("\\\n", " ")
    # The descriptions of the gate's steps.
    text = re.sub(r'(?<=_STEPS=")[^"]*', lambda steps: " ".join(re.findall(r"(?m)^ ?(\w+)", steps[0])), text)
    # Of a message, only the commands that it substitutes are left.
    return re.sub(r"""\b(echo|printf|fail|shellcheck) ("[^"]*"|'[^']*'|[<>]&|[^;|&)\n"'])*""",
                  lambda command: " ".join([command[1], *re.findall(r"\$\(([^)]*)", command[0])]), text)


def words(code: str) -> set[str]:
    return set(re.findall(r"[\w./-]+", code))


def called_code(code: str) -> tuple[str, list[str]]:
    """Returns a script's code without the functions that it never calls, and the names of those."""
    functions = {name: line or body for name, line, body in SHELL_FUNCTION.findall(code)}
    called = SHELL_FUNCTION.sub("", code)
    # Steps and parts are called through a list of their names, or all at once.
    lists = re.findall(r'_STEPS="[^"]*|\bPARTS=.*|set -- .*', called)
    listed = {prefix + name for name in words(" ".join(lists)) for prefix in ("step_", "part_")}
    if "compgen -A function part_" in called:
        listed |= {name for name in functions if name.startswith("part_")}
    while found := functions.keys() & (listed | words(called)):
        called += "\n".join(["", *map(functions.pop, found)])
    return called, list(functions)


def python_names(text: str) -> Iterator[str]:
    for node in ast.walk(ast.parse(text)):
        match node:
            case ast.Import(names):
                yield from (f"{alias.name}.py" for alias in names)
            case ast.ImportFrom(module):
                yield f"{module}.py"
            # Only the name of a file in the same folder counts, so a list of paths does not.
            case ast.Constant(str(value)) if "/" not in value.lstrip("/"):
                yield value


def with_campaign_arguments(path: str, files: dict[str, str]) -> str:
    """A shell script's code. Where arguments select its parts, it lists those that the campaigns select."""
    code = shell_code(files[path])
    campaigns, _ = called_code(shell_code(files["tests/campaigns"]))
    if path == "tests/compat/run" and f"{path} --etcd" in campaigns:
        return code.replace("ETCD_PARTS=", "PARTS=")
    if path == "tests/cluster/run":
        functions = [found[0] for found in SHELL_FUNCTION.finditer(code)]
        setup = re.findall(r"\$root/[\w/]+|\bbuild ", SHELL_FUNCTION.sub("", code))
        return "\n".join(functions + setup + re.findall(f"{path} (.*)", campaigns))
    return code


def never_run(files: dict[str, str], scripts: set[str]) -> list[str]:
    """`files` has the text of each script and of `TRIALS`."""
    reached, pending, unused, trials = set(), list(ROOTS), [], set()
    while pending:
        path = pending.pop()
        if path in reached or path not in scripts:
            continue
        reached.add(path)
        if path.endswith(".py") or files[path].startswith("#!/usr/bin/env python"):
            names = set(python_names(files[path]))
        else:
            code, functions = called_code(with_campaign_arguments(path, files))
            if path in WITH_PARTS:
                unused += [f"{path}: {name}" for name in functions]
            names = {word for word in words(code) if "/" in word}
            # `folder/run --undo` runs folder/undo.py.
            names |= {f"{folder}/{name}.py" for folder, name in re.findall(r"([\w/]+)/run --(\w+)", code)}
            trials |= set(re.findall(r'(?:\btrial|trials"|exec .*"\$1") ([a-z-]+)', code))
        # A path may begin with a variable.
        names |= {name.partition("/")[2] for name in names}
        pending += [normpath(join(folder, name)) for name in names for folder in ("", dirname(path))]
    variants = re.findall(r"(?m)^    (\w+)\(", files[TRIALS].split("enum Trial {")[1].split("\n}")[0])
    declared = {re.sub(r"\B([A-Z])", r"-\1", name).lower() for name in variants}
    return sorted([*scripts - reached, *unused, *(f"trial {name}" for name in declared - trials)])
