"""The list of everything that is linked into the programs."""

import json
import re
import subprocess
import tomllib
from pathlib import Path

from . import machines

# cargo's arguments that select the programs.
PROGRAMS = ["--package=graven-server", "--package=graven-tools", "--package=graven-bench"]


def crates(root: Path, arch: str) -> list[dict]:
    """The crates from registries. Macros and build scripts are left out, because the programs do not contain them."""
    lock = tomllib.loads((root / "Cargo.lock").read_text())["package"]
    checksums = {(crate["name"], crate["version"]): crate["checksum"] for crate in lock if "checksum" in crate}
    tree = subprocess.check_output(
        ["cargo", "tree", "--quiet", "--locked", "--edges=normal,no-proc-macro", "--prefix=none", "--format={p}|{l}",
         f"--target={machines.MACHINES[arch][0]}-unknown-linux-gnu", *PROGRAMS], cwd=root, text=True)
    found = sorted(set(re.findall(r"^(\S+) v([^ |]+).*\|(.*?)(?: \(\*\))?$", tree, re.M)))
    return [
        # Old manifests write `MIT/Apache-2.0`.
        library(name, version, re.sub(" ?/ ?", " OR ", licenses)) | {
            "purl": f"pkg:cargo/{name}@{version.replace('+', '%2B')}",
            "hashes": [{"alg": "SHA-256", "content": checksums[name, version]}],
        }
        for name, version, licenses in found if (name, version) in checksums
    ]


def runtime_libraries(root: Path, arch: str) -> list[dict]:
    """Those of this machine's compilers."""
    macros = subprocess.check_output([machines.tool("gcc", arch), "-dM", "-E", "-"], input="#include <features.h>", text=True)
    defined = dict(re.findall(r"#define (\w+) (\d+)$", macros, re.M))
    glibc = "{__GLIBC__}.{__GLIBC_MINOR__}".format(**defined)
    gcc = "{__GNUC__}.{__GNUC_MINOR__}.{__GNUC_PATCHLEVEL__}".format(**defined)
    rust = subprocess.check_output(["rustc", "--version"], cwd=root, text=True).split()[1]
    return [
        library("glibc", glibc, "LGPL-2.1-or-later") | {"cpe": f"cpe:2.3:a:gnu:glibc:{glibc}:*:*:*:*:*:*:*"},
        library("libgcc", gcc, "GPL-3.0-or-later WITH GCC-exception-3.1"),
        library("rust-std", rust, "MIT OR Apache-2.0"),
    ]


def library(name: str, version: str, licenses: str) -> dict:
    return {"type": "library", "name": name, "version": version, "licenses": [{"expression": licenses}] if licenses else []}


def as_cyclonedx(root: Path, version: str, arch: str) -> bytes:
    return json.dumps({
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": {"component": library("graven", version, "Apache-2.0") | {"type": "application"}},
        "components": runtime_libraries(root, arch) + crates(root, arch),
    }, indent=1).encode() + b"\n"
