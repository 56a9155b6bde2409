#!/usr/bin/env python3
"""Writes src/schema.txt from the Go modules k8s.io/api and k8s.io/apimachinery. It needs `go` to download them.

usage: server/base/generate.py VERSION        such as v0.37.3, for Kubernetes 1.37.3

Field numbers and types come from the .proto files. Names and the handling of empty values come from the JSON tags of
the Go structs, because kubectl follows those. src/schema.rs describes the output.
"""

import json
import re
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path

META = ".k8s.io.apimachinery.pkg.apis.meta.v1"
SCALARS = {"string": "string", "bytes": "bytes", "bool": "bool", "int32": "int", "int64": "int"}
# Messages whose JSON is not an object of their fields.
CUSTOM_JSON = {
    f"{META}.Time": "time",
    f"{META}.MicroTime": "microtime",
    f"{META}.Duration": "duration",
    f"{META}.FieldsV1": "json",
    ".k8s.io.apimachinery.pkg.runtime.RawExtension": "json",
    ".k8s.io.apimachinery.pkg.api.resource.Quantity": "quantity",
    ".k8s.io.apimachinery.pkg.util.intstr.IntOrString": "intorstring",
}
PROTO_FIELD = re.compile(r"^  (optional |repeated |map<string, )([\w.]+)>? (\w+) = (\d+)", re.M)
GO_FIELD = re.compile(r'^\t(?:(\w+) +)?([^\s/]+) +`[^`\n]*?(?:json:"([^"]*)"[^`\n]*)?`', re.M)
SHAPES = {"optional ": "", "repeated ": "[]", "map<string, ": "{}"}


@dataclass
class Message:
    """A message of a .proto file, and the Go type that it was generated from."""

    package: str
    api_version: str
    name: str
    proto: str
    go: str


def download(module: str, version: str) -> Path:
    command = ["go", "mod", "download", "-json", f"{module}@{version}"]
    return Path(json.loads(subprocess.check_output(command, cwd=tempfile.gettempdir()))["Dir"])


def read_go_types(directory: Path) -> dict[str, str]:
    go = "\n".join(path.read_text() for path in sorted(directory.glob("*.go")) if "generated" not in path.name)
    go_types = dict(re.findall(r"^type (\w+) (\[\]string|struct ?\{\}|struct \{.*?^\})", go, re.M | re.S))
    for name, version, original in re.findall(r"^type (\w+) (v1)\.(\w+)$", go, re.M):
        go_types[name] = read_go_types(directory.parent / version).get(original, "")
    return go_types


def read_package(directory: Path) -> dict[str, Message]:
    """The messages of a Go package, by their full protobuf names."""
    proto = (directory / "generated.proto").read_text()
    [package] = re.findall(r"^package (\S+);", proto, re.M)
    [group] = re.findall(r'\bGroupName += "(.*)"', (directory / "register.go").read_text())
    api_version = f"{group}/{directory.name}".lstrip("/")
    go_types = read_go_types(directory)
    return {
        f".{package}.{name}": Message(f".{package}", api_version, name, body, go_types.get(name, ""))
        for name, body in re.findall(r"^message (\w+) \{(.*?)^\}", proto, re.M | re.S)
    }


def go_field(message: Message, proto_name: str) -> tuple[str, str, list[str]]:
    """The Go type, the JSON name and the JSON options of a field. An inlined struct has an empty name."""
    fields = [(name, go_type, *tag.split(",")) for name, go_type, tag in GO_FIELD.findall(message.go)]
    found = [field for field in fields if field[2] == proto_name]
    found = found or [field for field in fields if (field[0] or field[1].split(".")[-1]).lower() == proto_name.lower()]
    if not found:
        tagged = [match for match in GO_FIELD.finditer(message.go) if re.search(rf"name={proto_name}\b", match[0])]
        found = [(match[1] or "", match[2], *(match[3] or "").split(",")) for match in tagged]
    if len(found) != 1:
        sys.exit(f"{message.package}.{message.name}: {len(found)} Go fields match {proto_name}")
    go_name, go_type, json_name, *options = found[0]
    return go_type, json_name or go_name, options


def describe(message: Message, messages: dict[str, Message]) -> tuple[str, list[str]]:
    """The line of a message, and the messages that it refers to."""
    words, used = [f"{message.api_version}.{message.name}"], []
    for label, proto_type, proto_name, number in PROTO_FIELD.findall(message.proto):
        full_name = proto_type if proto_type.startswith(".") else f"{message.package}.{proto_type}"
        type_name = SCALARS.get(proto_type) or CUSTOM_JSON.get(full_name)
        if not type_name:
            target = messages[full_name]
            if target.go == "[]string":
                type_name = "strings"
            else:
                type_name = target.name if target.package == message.package else f"{target.api_version}.{target.name}"
                used.append(full_name)
        go_type, name, options = go_field(message, proto_name)
        can_be_nil = go_type.startswith("*") or SHAPES[label] != ""
        if can_be_nil:
            suffix = "" if "omitempty" in options or not name else "!"
        else:
            suffix = "?" if "omitzero" in options or ("omitempty" in options and proto_type in SCALARS) else ""
        words.append(f"{number}:{name}:{SHAPES[label]}{type_name}{suffix}")
    return " ".join(words), used


def main() -> None:
    if len(sys.argv) != 2 or not sys.argv[1].startswith("v"):
        sys.exit(__doc__)
    version = sys.argv[1]
    messages = read_package(download("k8s.io/apimachinery", version) / "pkg/apis/meta/v1")
    for proto in download("k8s.io/api", version).glob("*/*/generated.proto"):
        messages |= read_package(proto.parent)
    # Only an object with metadata can be stored.
    pending = [name for name, message in messages.items() if f"{META}.ObjectMeta metadata" in message.proto]
    lines: dict[str, str] = {}
    while pending:
        name = pending.pop()
        if name not in lines:
            lines[name], used = describe(messages[name], messages)
            pending += used
    header = [
        f"# Generated by generate.py from k8s.io/api and k8s.io/apimachinery {version}. Do not edit.",
        "# Those modules are copyright The Kubernetes Authors, under the Apache License 2.0.",
    ]
    (Path(__file__).parent / "src/schema.txt").write_text("\n".join(header + sorted(lines.values())) + "\n")


if __name__ == "__main__":
    main()
