"""Compares `gravenctl get --decode` with Kubernetes' own YAML, byte for byte. The Go module k8s.io/api has an object of
every kind with every field set, as protobuf and as YAML. It needs `go` to download the module.

usage: tests/compat/kubernetes/decode.py GRAVEN
"""

import json
import re
import tempfile
from pathlib import Path

from graven_harness.arguments import GRAVEN, GRAVENCTL, member
from graven_harness.member import TIMEOUTS, b64
from graven_harness.paths import REPOSITORY
from graven_harness.processes import run, temp_dir

SCHEMA = REPOSITORY / "server/base/kubernetes/src/schema.txt"


def main() -> None:
    [version] = re.findall(r"apimachinery (v\S+)\. ", SCHEMA.read_text())
    module = json.loads(run("go", "mod", "download", "-json", f"k8s.io/api@{version}", cwd=tempfile.gettempdir()))
    samples = sorted(Path(module["Dir"], "testdata/HEAD").glob("*.yaml"))
    # The others are options and responses, which are never stored.
    objects = [path for path in samples if "\n  managedFields:\n" in path.read_text()]
    assert objects, "the module has no samples"
    with temp_dir() as directory, member(GRAVEN, directory / "data") as graven:
        get = [GRAVENCTL, f"--endpoints={graven.endpoint}", *TIMEOUTS, "get", "--decode", "--show-managed-fields"]
        for path in objects:
            graven.request("kv/put", key=b64(path.stem), value=b64(path.with_suffix(".pb").read_bytes()))
            assert run(*get, path.stem) == f"{path.stem}\n{path.read_text()}", f"{path} differs"
    print(f"{len(objects)} kinds and versions of k8s.io/api {version}: the same YAML")


if __name__ == "__main__":
    main()
