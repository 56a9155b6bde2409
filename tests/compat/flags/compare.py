#!/usr/bin/env python3
"""Starts etcd and Graven with the command lines, environments and configuration files of cases.txt. Compares whether
the member serves, its exit code, its error message and its log lines about settings.

usage: compare.py <etcd> <graven> [WORD...]    only cases with one of the words in them
       compare.py --canary <etcd> <another>    passes if the other program differs from etcd
"""

import contextlib
import json
import os
import re
import shlex
import socket
import subprocess
import sys
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor

from graven_harness.environment import TEST_ENV

HERE = os.path.dirname(os.path.abspath(__file__))
TIMEOUT = 120
CONCURRENCY = 12
READY = "ready to serve client requests"

# Default settings of every case: its own ports and data directory.
BASE = {
    "data-dir": "{d}/data",
    "listen-client-urls": "http://127.0.0.1:{c}",
    "advertise-client-urls": "http://127.0.0.1:{c}",
    "listen-peer-urls": "http://127.0.0.1:{p}",
    "initial-advertise-peer-urls": "http://127.0.0.1:{p}",
    "initial-cluster": "default=http://127.0.0.1:{p}",
}

# Log messages about accepted settings. Other log lines are not compared.
SETTING_MESSAGES = (
    "cannot set special environment variable",
    "recognized and used environment variable",
    "unrecognized environment variable",
    "loaded server configuration, other configuration command line flags and environment variables will be ignored",
    "--max-snapshots is deprecated",
    "--v2-deprecation is deprecated",
)


class Case:
    """One line of cases.txt and its exception, if any. The top of that file describes the notation."""

    def __init__(self, number, line):
        self.number, self.line, self.exception = number, line, None
        words = shlex.split(line)
        self.is_bare = words[0] == "+"
        words = words[self.is_bare:]
        self.env, self.file = {}, None
        while words and re.match(r"[A-Z_]+=", words[0]):
            name, value = words.pop(0).split("=", 1)
            self.env[name] = value
        if "<" in words:
            at = words.index("<")
            # Expand Python string escapes and keep non-ASCII characters unchanged.
            text = re.sub(r"\\(?:x[0-9a-f]{2}|u[0-9a-f]{4}|.)", lambda escape: eval(f'"{escape[0]}"'), words[at + 1])
            self.encoding = words[at + 2] if len(words) > at + 2 else "utf-8"
            self.file, words = text, words[:at]
        self.words = words

    def base(self):
        """Returns the settings of BASE that the case does not override."""
        own = {word.lstrip("-").split("=")[0] for word in self.words if word.startswith("-")}
        own |= {name.removeprefix("ETCD_").replace("_", "-").lower() for name in self.env}
        return {name: value for name, value in BASE.items() if name not in own}


def cases():
    found = []
    with open(os.path.join(HERE, "cases.txt"), encoding="utf-8") as file:
        for number, line in enumerate(file, 1):
            line = line.rstrip("\n")
            if line.startswith("    "):
                kind, reason = line.strip().split(": ", 1)
                assert kind in ("differs", "message") and not found[-1].exception, f"line {number}: {line}"
                found[-1].exception = (kind, reason)
            elif line and not line.startswith("#"):
                found.append(Case(number, line))
    return found


@contextlib.contextmanager
def reserved_ports(count):
    """Reserves ports that a server can listen on but the kernel will not assign. Sorted as strings, like URLs."""
    with contextlib.ExitStack() as stack:
        holders = [stack.enter_context(socket.socket()) for _ in range(count)]
        for holder in holders:
            holder.bind(("127.0.0.1", 0))
            holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        yield sorted(str(holder.getsockname()[1]) for holder in holders)


def run(program, case):
    """Returns (whether it served, exit code, error message, log lines about settings)."""
    with tempfile.TemporaryDirectory() as directory, reserved_ports(3) as ports:
        variables = dict(zip("cpm", ports, strict=True), d=directory, f=f"{directory}/conf.yml")

        def fill(text: str) -> str:
            return re.sub(r"\{([cpmdf])\}", lambda variable: variables[variable[1]], text)

        words = [fill(word) for word in case.words]
        if case.file is not None:
            settings = "".join(f"{name}: {value}\n" for name, value in BASE.items() if f"{name}:" not in case.file)
            with open(variables["f"], "wb") as file:
                file.write(fill(case.file.replace("{base}", settings)).encode(case.encoding))
            words += [] if "ETCD_CONFIG_FILE" in case.env else ["--config-file", variables["f"]]
        elif not case.is_bare:
            words = [word for name, value in case.base().items() for word in (f"--{name}", fill(value))] + words
        env = {"PATH": os.environ["PATH"], **TEST_ENV, **{name: fill(value) for name, value in case.env.items()}}
        process = subprocess.Popen([program, *words], env=env, cwd=directory, stdin=subprocess.DEVNULL,
                                   stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        timer = threading.Timer(TIMEOUT, process.kill)
        timer.start()
        serves, lines = False, []
        for line in process.stdout:
            lines.append(line.decode(errors="replace").rstrip("\n"))
            if READY in lines[-1] and not serves:
                serves = True
                process.terminate()
        code = process.wait()
        timer.cancel()
    text = "\n".join(lines)
    for name, variable in sorted(variables.items(), key=lambda item: -len(item[1])):
        text = re.sub(rf"(?<![0-9]){re.escape(variable)}(?![0-9])", f"{{{name}}}", text)
    return serves, code, None if serves else reason(text), setting_messages(text) if serves else None


def log_entries(text):
    for line in text.splitlines():
        try:
            entry = json.loads(line)
        except ValueError:
            continue
        if isinstance(entry, dict) and "msg" in entry:
            yield entry


def reason(text):
    """Returns the startup error: a Go panic, the last logged error, or else the first line."""
    panic = re.search(r"^panic: (.*)", text, re.M)
    if panic:
        return panic[1]
    found = None
    for entry in log_entries(text):
        if entry["msg"].startswith("conflicting environment variable"):
            return f'{entry["msg"]} {entry["environment-variable"]}'
        if "error" in entry and entry["level"] in ("warn", "error", "fatal"):
            found = entry["error"]
    return text.split("\n", 1)[0] if found is None else found


def setting_messages(text):
    kept = []
    for entry in log_entries(text):
        if entry["msg"].startswith(SETTING_MESSAGES):
            fields = {name: value for name, value in entry.items() if name not in ("ts", "caller")}
            kept.append(json.dumps(fields, sort_keys=True))
    return sorted(kept)


def unexpected_difference(case, etcd, other):
    """Describes an unexpected difference, or returns None."""
    differs = etcd[:2] != other[:2]
    output_differs = etcd[2:] != other[2:]
    kind, _ = case.exception or (None, None)
    shown = f"\n      etcd: {etcd}\n    graven: {other}"
    if kind is None and (differs or output_differs):
        return "differs" + shown
    if kind == "message" and differs:
        return "more than the message differs" + shown
    if kind == "message" and not output_differs or kind == "differs" and not differs:
        return "is listed as an exception but does not differ" + shown
    return None


def main():
    arguments = sys.argv[1:]
    is_canary = arguments[:1] == ["--canary"]
    etcd, other, *words = arguments[is_canary:]
    chosen = [case for case in cases() if not words or any(word in case.line for word in words)]
    if not chosen:
        sys.exit("no case contains these words")

    def both(case):
        return unexpected_difference(case, run(etcd, case), run(other, case))

    with ThreadPoolExecutor(CONCURRENCY) as pool:
        wrong = [(case, difference) for case, difference in zip(chosen, pool.map(both, chosen), strict=True) if difference]
    if is_canary:
        sys.exit(None if wrong else "the canary did not differ from etcd")
    for case, difference in wrong:
        print(f"cases.txt:{case.number}: {case.line}\n    {difference}")
    exceptions = sum(case.exception is not None for case in chosen)
    print(f"{len(chosen)} cases, {exceptions} of them exceptions, {len(wrong)} wrong")
    sys.exit(1 if wrong else 0)


if __name__ == "__main__":
    main()
