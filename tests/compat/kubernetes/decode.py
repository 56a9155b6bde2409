#!/usr/bin/env python3
"""Compares `gravenctl get --decode` with Kubernetes' own YAML, byte for byte. The Go module k8s.io/api has an object of
every kind with every field set, as protobuf and as YAML. It needs `go` to download the module.
"""

import argparse
import json
import os
import re
import tempfile
from pathlib import Path

from graven_harness.member import TIMEOUTS, Member, b64
from graven_harness.paths import REPOSITORY
from graven_harness.processes import run, temp_dir

SCHEMA = REPOSITORY / "server/base/src/kubernetes/schema.txt"


def build() -> Path:
    run(REPOSITORY / "tests/build", "debug")
    return REPOSITORY / os.environ.get("CARGO_TARGET_DIR", "target") / "debug/graven"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("graven", nargs="?", type=Path, help="by default it is built")
    parser.add_argument("tools", nargs="?", type=Path, help="the directory of gravenctl; by default that of graven")
    options = parser.parse_args()
    program = (options.graven or build()).resolve()
    gravenctl = (options.tools or program.parent).resolve() / "gravenctl"
    [version] = re.findall(r"apimachinery (v\S+)\. ", SCHEMA.read_text())
    module = json.loads(run("go", "mod", "download", "-json", f"k8s.io/api@{version}", cwd=tempfile.gettempdir()))
    samples = sorted(Path(module["Dir"], "testdata/HEAD").glob("*.yaml"))
    # The others are options and responses, which are never stored.
    objects = [path for path in samples if "\n  managedFields:\n" in path.read_text()]
    assert objects, "the module has no samples"
    with temp_dir() as directory, Member(program, directory / "data") as graven:
        get = [gravenctl, f"--endpoints={graven.endpoint}", *TIMEOUTS, "get", "--decode", "--show-managed-fields"]
        for path in objects:
            graven.request("kv/put", key=b64(path.stem), value=b64(path.with_suffix(".pb").read_bytes()))
            assert run(*get, path.stem) == f"{path.stem}\n{path.read_text()}", f"{path} differs"
    print(f"{len(objects)} kinds and versions of k8s.io/api {version}: the same YAML")


if __name__ == "__main__":
    main()
