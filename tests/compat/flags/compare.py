#!/usr/bin/env python3
"""Starts etcd and Graven with the command lines, environments and configuration files of cases.txt and compares what
becomes of them: whether the member serves, how the process ends, why it refuses, and what it remarks on its settings.

usage: compare.py <etcd> <graven> [WORD...]    only cases with one of the words in them
       compare.py --canary <etcd> <another>    passes if the other program is told apart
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

HERE = os.path.dirname(os.path.abspath(__file__))
TIME_LIMIT = 40
AT_ONCE = 12
READY = "ready to serve client requests"

# What every case has unless it says something else: ports of its own, and a folder.
BASE = {
    "data-dir": "{d}/data",
    "listen-client-urls": "http://127.0.0.1:{c}",
    "advertise-client-urls": "http://127.0.0.1:{c}",
    "listen-peer-urls": "http://127.0.0.1:{p}",
    "initial-advertise-peer-urls": "http://127.0.0.1:{p}",
    "initial-cluster": "default=http://127.0.0.1:{p}",
}

# What is said about settings that are accepted; other lines of the log are each program's own.
REMARKS = (
    "cannot set special environment variable",
    "recognized and used environment variable",
    "unrecognized environment variable",
    "loaded server configuration, other configuration command line flags and environment variables will be ignored",
    "--max-snapshots is deprecated",
    "--v2-deprecation is deprecated",
)


class Case:
    """One line of the table and the exception below it; see its head for the notation."""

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
            # Escapes as in a Python string; what is not ASCII stands as it is.
            text = re.sub(r"\\(?:x[0-9a-f]{2}|u[0-9a-f]{4}|.)", lambda escape: eval(f'"{escape[0]}"'), words[at + 1])
            self.encoding = words[at + 2] if len(words) > at + 2 else "utf-8"
            self.file, words = text, words[:at]
        self.words = words

    def base(self):
        """The settings of BASE that the case leaves alone."""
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
def held_ports(count):
    """Ports that a server can listen on and the kernel gives nobody else, in the order in which URLs are sorted."""
    with contextlib.ExitStack() as stack:
        holders = [stack.enter_context(socket.socket()) for _ in range(count)]
        for holder in holders:
            holder.bind(("127.0.0.1", 0))
            holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        yield sorted(str(holder.getsockname()[1]) for holder in holders)


def run(program, case):
    """(does it serve, how it ends, why it refuses, what it remarks)"""
    with tempfile.TemporaryDirectory() as folder, held_ports(3) as ports:
        places = dict(zip("cpm", ports, strict=True), d=folder, f=f"{folder}/conf.yml")

        def fill(text: str) -> str:
            return re.sub(r"\{([cpmdf])\}", lambda place: places[place[1]], text)

        words = [fill(word) for word in case.words]
        if case.file is not None:
            settings = "".join(f"{name}: {value}\n" for name, value in BASE.items() if f"{name}:" not in case.file)
            with open(places["f"], "wb") as file:
                file.write(fill(case.file.replace("{base}", settings)).encode(case.encoding))
            words += [] if "ETCD_CONFIG_FILE" in case.env else ["--config-file", places["f"]]
        elif not case.is_bare:
            words = [word for name, value in case.base().items() for word in (f"--{name}", fill(value))] + words
        env = {"PATH": os.environ["PATH"], **{name: fill(value) for name, value in case.env.items()}}
        process = subprocess.Popen([program, *words], env=env, cwd=folder, stdin=subprocess.DEVNULL,
                                   stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        watch = threading.Timer(TIME_LIMIT, process.kill)
        watch.start()
        serves, lines = False, []
        for line in process.stdout:
            lines.append(line.decode(errors="replace").rstrip("\n"))
            if READY in lines[-1] and not serves:
                serves = True
                process.terminate()
        code = process.wait()
        watch.cancel()
    text = "\n".join(lines)
    for name, place in sorted(places.items(), key=lambda item: -len(item[1])):
        text = re.sub(rf"(?<![0-9]){re.escape(place)}(?![0-9])", f"{{{name}}}", text)
    return serves, code, None if serves else reason(text), remarks(text) if serves else None


def logged(text):
    for line in text.splitlines():
        try:
            entry = json.loads(line)
        except ValueError:
            continue
        if isinstance(entry, dict) and "msg" in entry:
            yield entry


def reason(text):
    """Why it refuses: Go's panic, the last error of the log, or else the first line."""
    panic = re.search(r"^panic: (.*)", text, re.M)
    if panic:
        return panic[1]
    found = None
    for entry in logged(text):
        if entry["msg"].startswith("conflicting environment variable"):
            return f'{entry["msg"]} {entry["environment-variable"]}'
        if "error" in entry and entry["level"] in ("warn", "error", "fatal"):
            found = entry["error"]
    return text.split("\n", 1)[0] if found is None else found


def remarks(text):
    kept = []
    for entry in logged(text):
        if entry["msg"].startswith(REMARKS):
            fields = {name: value for name, value in entry.items() if name not in ("ts", "caller")}
            kept.append(json.dumps(fields, sort_keys=True))
    return sorted(kept)


def judge(case, etcd, other):
    """What is wrong, if anything is."""
    differs = etcd[:2] != other[:2]
    says_else = etcd[2:] != other[2:]
    kind, _ = case.exception or (None, None)
    shown = f"\n      etcd: {etcd}\n    graven: {other}"
    if kind is None and (differs or says_else):
        return "differs" + shown
    if kind == "message" and differs:
        return "more than the message differs" + shown
    if kind == "message" and not says_else or kind == "differs" and not differs:
        return "is listed as an exception and is none" + shown
    return None


def main():
    arguments = sys.argv[1:]
    is_canary = arguments[:1] == ["--canary"]
    etcd, other, *words = arguments[is_canary:]
    chosen = [case for case in cases() if not words or any(word in case.line for word in words)]
    if not chosen:
        sys.exit("no case has these words")

    def both(case):
        return judge(case, run(etcd, case), run(other, case))

    with ThreadPoolExecutor(AT_ONCE) as pool:
        wrong = [(case, fault) for case, fault in zip(chosen, pool.map(both, chosen), strict=True) if fault]
    if is_canary:
        sys.exit(None if wrong else "the other program was not told apart")
    for case, fault in wrong:
        print(f"cases.txt:{case.number}: {case.line}\n    {fault}")
    exceptions = sum(case.exception is not None for case in chosen)
    print(f"{len(chosen)} cases, {exceptions} of them exceptions, {len(wrong)} wrong")
    sys.exit(1 if wrong else 0)


if __name__ == "__main__":
    main()
