"""Compares `gravenctl get --decode` with Kubernetes' own YAML, byte for byte. The Go module k8s.io/api has an object of
every kind with every field set, as protobuf and as YAML. It needs `go` to download the module.

usage: tests/compat/kubernetes/decode.py GRAVEN
"""

import base64
import re
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
DECODER = ROOT / "server/base/kubernetes"
sys.path[:0] = [str(ROOT / "tests/compat/files"), str(DECODER)]
from generate import download  # noqa: E402
from harness import GRAVEN, GRAVENCTL, TIMEOUTS, b64, member, run, temp_dir  # noqa: E402


def main() -> None:
    [version] = re.findall(r"apimachinery (v\S+)\. ", (DECODER / "src/schema.txt").read_text())
    samples = sorted((download("k8s.io/api", version) / "testdata/HEAD").glob("*.yaml"))
    # The others are options and responses, which are never stored.
    objects = [path for path in samples if "\n  managedFields:\n" in path.read_text()]
    assert objects, "the module has no samples"
    with temp_dir() as directory, member(GRAVEN, directory / "data") as graven:
        get = [GRAVENCTL, f"--endpoints={graven.endpoint}", *TIMEOUTS, "get", "--decode", "--show-managed-fields"]
        for path in objects:
            value = base64.b64encode(path.with_suffix(".pb").read_bytes()).decode()
            graven.request("kv/put", key=b64(path.stem), value=value)
            assert run(*get, path.stem) == f"{path.stem}\n{path.read_text()}", f"{path} differs"
    print(f"{len(objects)} kinds and versions of k8s.io/api {version}: the same YAML")


if __name__ == "__main__":
    main()
