"""The license texts of everything that is linked into the programs. Most licenses require them in every copy."""

import json
import re
import subprocess
from pathlib import Path

from . import dependencies, machines

FILE = "THIRD-PARTY-LICENSES.txt"
ROOT = Path(__file__).resolve().parents[3]
LICENSE_FILE = re.compile(r"(?i)(licen[cs]e|copying|copyright|notice|unlicense)(?!.*\.(rs|c|h|py)$)")
INTRODUCTION = """\
The programs of Graven contain the libraries below. Each text follows the names of the libraries that it applies to.

They are linked statically with the GNU C Library. To link them with another version of it, build them from their
sources with tools/package/static."""


def runtime_files(rust: Path) -> dict[str, list[Path]]:
    """By library. The texts of glibc are those of Debian's package."""
    return {
        "glibc": [Path("/usr/share/doc/libc6/copyright"), Path("/usr/share/common-licenses/LGPL-2.1")],
        "libgcc": [rust / "GPL-3.0-or-later.txt", rust / "GCC-exception-3.1.txt"],
        "rust-std": [rust / "MIT.txt", rust / "Apache-2.0.txt"],
    }


def crate_files(package: dict, rust: Path) -> list[Path]:
    """Also those of bundled code. A crate without a file gets the standard texts of the licenses in its manifest."""
    directory = Path(package["manifest_path"]).parent
    own = sorted(path for path in directory.rglob("*") if LICENSE_FILE.match(path.name) and path.is_file())
    names = [name for name in re.split(r"[ /()]+", package["license"] or "") if name not in ("", "AND", "OR", "WITH")]
    if not own and not names:
        raise ValueError(f"the crate {package['name']} has neither a license file nor a license in its manifest")
    return own or [rust / f"{name}.txt" for name in names]


def texts(arch: str) -> bytes:
    """The contents of `FILE`, with each text once."""
    def output_of(*command: str) -> str:
        return subprocess.check_output(command, cwd=ROOT, text=True).strip()

    rust = Path(output_of("rustc", "--print=sysroot"), "share/doc/rust/licenses")
    metadata = output_of("cargo", "metadata", "--quiet", "--locked", "--format-version=1",
                         f"--filter-platform={machines.MACHINES[arch][0]}-unknown-linux-gnu")
    packages = {(package["name"], package["version"]): package for package in json.loads(metadata)["packages"]}
    files = runtime_files(rust) | {
        f"{crate['name']} {crate['version']}": crate_files(packages[crate["name"], crate["version"]], rust)
        for crate in dependencies.crates(ROOT, arch)
    }
    libraries: dict[str, list[str]] = {}
    for library, paths in files.items():
        for text in dict.fromkeys(path.read_text("utf-8", errors="replace").strip("\n") for path in paths):
            libraries.setdefault(text, []).append(library)
    sections = ["\n".join(["=" * 80, *names, "-" * 80, text]) for text, names in libraries.items()]
    return "\n\n".join([INTRODUCTION, *sections]).encode() + b"\n"
