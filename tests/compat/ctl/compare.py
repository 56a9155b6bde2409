#!/usr/bin/env python3
"""Runs the command lines in TABLES through etcdctl and gravenctl, each against a new etcd with the same configuration,
and compares stdout, stderr and exit code.

gravenctl runs twice. Invoked as `etcdctl` it must match etcdctl, bugs included. Under its own name it must match too,
except on the lines marked `~`, where it must differ.

usage: GRAVEN_PEERS=<where tests/compat/install put them> compare.py <gravenctl>
       ... compare.py --canary      passes if etcdctl 3.5.1, used instead of gravenctl, differs
"""

import hashlib
import os
import re
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import urllib.request
from pathlib import Path

import terminal
from graven_harness import certificates
from graven_harness.member import Member
from graven_harness.processes import free_ports

HERE = os.path.dirname(os.path.abspath(__file__))
TIMEOUT = 60
TABLES = os.environ.get("TABLES", "cases.txt users.txt cluster.txt").split()

# Matches the progress output of `check` on stderr, but not its errors.
PROGRESS = re.compile(r"^(?:.*\r)?[ 0-9]+ / 10000 .*\n?|^.*(?:puts/s|; from when they were due: ).*\n|^check \w+\b.*\n", re.M)


def sort_members(text: str) -> str:
    """Sorts member lists and removes id padding, because the id of an added member depends on the time."""
    text = re.sub(r"Member +<", "Member <", text)
    text = re.sub(r'(?<=INITIAL_CLUSTER=")[^"]*', lambda found: ",".join(sorted(found[0].split(","))), text)
    return re.sub(r'(?<="members":\[{).*(?=}\])', lambda found: "},{".join(sorted(found[0].split("},{"))), text)


class Case:
    """One line of a table. The top of cases.txt describes the notation."""

    def __init__(self, number, line):
        self.number, self.line = number, line
        self.capture, self.stop_after, self.stdin, self.typed, self.env = None, None, b"", None, {}
        args = shlex.split(line, comments=False)
        self.is_exception = args[0] == "~"
        args = args[self.is_exception:]
        self.only_exit = args[0] == "!"
        args = args[self.only_exit:]
        self.by_etcdctl = args[0] == "^"
        args = args[self.by_etcdctl:]
        if args[0] == "=":
            self.capture, args = args[1], args[2:]
        if args[0].startswith("@"):
            self.stop_after, args = int(args[0][1:]), args[1:]
        while re.match(r"[A-Z_]+=", args[0]):
            name, value = args.pop(0).split("=", 1)
            self.env[name] = value
        if "<" in args[:-1] and args[-2] == "<":
            text = args[-1].encode().decode("unicode_escape").encode("latin-1")
            self.stdin = re.sub(rb"\{(\d+)\}", lambda count: b"x" * int(count[1]), text)
            args = args[:-2]
        self.at_once = args[-2:-1] == ["<keys"]
        if self.at_once or args[-2:-1] == ["<tty"]:
            self.typed = args[-1].encode().decode("unicode_escape").encode("latin-1").splitlines(True)
            args = args[:-2]
        self.args = [word.encode().decode("unicode_escape") if "\\x" in word else word for word in args]


def cases(name):
    with open(os.path.join(HERE, name), encoding="utf-8") as file:
        for number, line in enumerate(file, 1):
            line = line.strip()
            if line and not line.startswith("#"):
                yield Case(f"{name}:{number}", line)


def start_etcd(binary, directory, ports, pki):
    """Starts an empty member. Its further URLs are one with TLS, and a socket."""
    client, peer, secure = (f"127.0.0.1:{port}" for port in ports)
    flags = ["--watch-progress-notify-interval=100ms", "--client-cert-auth", "--trusted-ca-file", f"{pki}/ours.pem",
             "--cert-file", f"{pki}/server.pem", "--key-file", f"{pki}/server.key",
             # Most lines run with etcdctl's default timeout of 5 s, which a slow sync could exceed.
             "--unsafe-no-fsync",
             # A login has only the dial timeout of 2 s.
             "--bcrypt-cost=4"]
    etcd = Member(binary, Path(directory, "data"), flags, url=f"http://{client}", peer_url=f"http://{peer}",
                  more_urls=[f"https://{secure}", f"unixs://{directory}/localhost:1"])
    etcd.start(cluster=[etcd])
    # Setting the cluster version is the last write of the first start.
    etcd.wait_until_ready("cluster version is updated")
    return etcd


class Side:
    """One client under test, with its own etcd and the ids captured so far."""

    def __init__(self, program, name, etcd_binary, directory, ports, variables):
        os.mkdir(directory)
        self.etcdctl = os.path.join(os.path.dirname(etcd_binary), "etcdctl")
        self.name, self.directory = name, directory
        for link in {name, "etcdctl"}:
            os.symlink(os.path.abspath(program), os.path.join(directory, link))
        self.program = os.path.join(directory, name)
        self.as_etcdctl = os.path.join(directory, "etcdctl")
        self.etcd = start_etcd(etcd_binary, directory, ports, variables["PKI"])
        secure, path = (url.partition("://")[2] for url in self.etcd.more_urls)
        self.variables = {**variables, "ENDPOINT": self.etcd.endpoint, "SECURE": secure, "SOCKET": path}
        self.variables["PEER"] = self.etcd.peer_url
        self.variables["SELF"] = hashlib.sha1(f"{self.variables['PEER']}etcd-cluster".encode()).hexdigest()[:16]
        self.captured = {}

    def run(self, case):
        if case.args[0] == "POST":
            return self.post(*case.args[1:])
        result = self.run_program(self.program, case)
        if case.is_exception and self.name != "etcdctl":
            # Later lines depend on the state that etcdctl leaves.
            self.run_program(self.as_etcdctl, case)
        return result

    def post(self, path, body):
        """Sends a gateway request for an operation that etcdctl has no command for."""
        with urllib.request.urlopen(f"http://{self.etcd.endpoint}{path}", body.encode()) as response:
            return response.status, "", None

    def run_program(self, program, case):
        args = [self.expand(word) for word in case.args]
        env = {name: value for name, value in os.environ.items() if not name.startswith("ETCDCTL_")}
        env["ETCDCTL_ENDPOINTS"] = self.etcd.endpoint
        if any(word.startswith("--endpoints") for word in args):
            del env["ETCDCTL_ENDPOINTS"]
        env.update({name: self.expand(value) for name, value in case.env.items()})
        program = self.etcdctl if case.by_etcdctl else program
        args = [program] + [os.fsencode(w) if w.isascii() else w.encode("latin-1") for w in args]
        if case.typed is not None:
            output, code = terminal.run(args, env, case.typed, TIMEOUT, case.at_once, case.stop_after)
            return self.normalize(output, b"") + (code,)
        process = subprocess.Popen(args, env=env, stdin=subprocess.PIPE,
                                   stdout=subprocess.PIPE, stderr=subprocess.PIPE)
        if case.stop_after is None:
            try:
                out, err = process.communicate(case.stdin, timeout=TIMEOUT)
                code = process.returncode
            except subprocess.TimeoutExpired:
                process.kill()
                out, err = process.communicate()
                code = "timed out"
        else:
            out, err, code = self.run_until(process, case)
        if case.capture:
            self.capture(case.capture, out.decode())
        texts = ("", "") if case.only_exit else self.normalize(out, err)
        return texts + (code,)

    @staticmethod
    def run_until(process, case):
        """Stops the process after enough output lines: by closing stdin if the case has input, otherwise with SIGTERM."""
        errors = []
        reader = threading.Thread(target=lambda: errors.append(process.stderr.read()))
        reader.start()
        timer = threading.Timer(TIMEOUT, process.kill)
        timer.start()
        if case.stdin:
            process.stdin.write(case.stdin)
            process.stdin.flush()
        lines = [process.stdout.readline() for _ in range(case.stop_after)]
        process.stdin.close()
        if not case.stdin:
            process.terminate()
        process.stdout.read()
        process.wait()
        timer.cancel()
        reader.join()
        # Any further output depends on timing, so it is ignored.
        return b"".join(lines), errors[0], process.returncode if case.stdin else None

    def capture(self, name, text):
        match = re.search(r'(?:lease |Member +|"member":{"ID":")([0-9a-f]{8,16})', text)
        if not match:
            sys.exit(f"no id to capture in {text!r}")
        self.captured[name] = match.group(1)

    def expand(self, word):
        for name, value in {**self.captured, **self.variables}.items():
            word = word.replace(f"${name}", value)
        return word

    def normalize(self, out, err):
        """Masks output that differs between runs: log lines, lease ids, durations, sizes."""
        texts = []
        for raw in (out, err):
            text = raw.decode("latin-1").replace(self.directory, "<directory>").replace(self.name, "etcdctl")
            # etcdctl draws a progress bar for `check`; gravenctl prints lines.
            text = PROGRESS.sub("", text)
            text = re.sub(r"used : -?[0-9.]+ MB", "used : <size> MB", text)
            # Earlier exception cases may have written a different number of revisions.
            # Up to a minute has passed of a lease of 1000 or 500 seconds: as a field, in JSON and as a protobuf varint.
            text = re.sub(r'("TTL" : |"ttl":)([49])[4-9]\d\b', r"\1\2<remaining>", text)
            text = re.sub(r"\x18[\xac-\xe7]\x07(?= \xe8\x07)", "<remaining>", text)
            text = re.sub(r"(Compact(?:ing|ed) with revision) \d+", r"\1 <revision>", text)
            text = "".join(line for line in text.splitlines(True) if not line.startswith(('{"level":', "stty: ")))
            for name, value in self.captured.items():
                text = re.sub(rf"{value}|\b{int(value, 16)}\b|\b{value.lstrip('0')}\b", f"<{name}>", text)
            text = sort_members(text)
            text = re.sub(r"^([le]/)[0-9a-f]{15,16}$", r"\1<lease>", text, flags=re.M)
            text = re.sub(r"\b[0-9.]+(ns|\xc2\xb5s|ms|s)\b", "<duration>", text)
            text = re.sub(r'("?)(dbSize(InUse)?|DBSize(InUse)?)\1( ?): ?\d+', r"\2: <size>", text, flags=re.I)
            text = re.sub(r"\d+(\.\d)? [kMG]?B, \d+(\.\d)? [kMG]?B, \d+%", "<sizes>", text)
            # Go's protobuf text format has one or two spaces here, depending on the build.
            text = re.sub(r"\b(memberID:\d+)  (alarm:)", r"\1 \2", text)
            if "DB SIZE" in text:
                # Column widths depend on the sizes. The other tables test the alignment.
                text = re.sub(r"\b\d+(\.\d)? [kMG]?B\b|\b\d+%", "<size>", text)
                text = re.sub(r" +|(?:\u00e2\u0094\u0080)+", " ", text)
            texts.append(text)
        return tuple(texts)


def watch_across_restart(side):
    """Checks that a watch resumes after etcd is killed and restarted. Returns its output."""
    def put(value):
        subprocess.run([side.etcdctl, "--endpoints", side.etcd.endpoint, "put", "restart", value,
                        "--dial-timeout=60s", "--command-timeout=60s"], check=True, stdout=subprocess.DEVNULL)

    put("0")
    watch = subprocess.Popen([side.program, "--endpoints", side.etcd.endpoint, "watch", "restart", "--rev", "2"],
                             stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
    timer = threading.Timer(TIMEOUT, watch.kill)
    timer.start()
    lines = [watch.stdout.readline() for _ in range(3)]
    side.etcd.stop(signal.SIGKILL)
    side.etcd.start(cluster=[side.etcd])
    side.etcd.wait_until_ready()
    put("1")
    put("2")
    lines += [watch.stdout.readline() for _ in range(6)]
    timer.cancel()
    watch.kill()
    watch.wait()
    return b"".join(lines).decode()


def record(program, name, etcd_binary, directory, ports, variables, tables):
    """Returns the results of all tables, each run against a new etcd, followed by that of the restart test."""
    side = Side(program, name, etcd_binary, directory, ports, variables)
    try:
        restart = watch_across_restart(side), "", None
        results = []
        for table in tables:
            side.etcd.stop(signal.SIGKILL)
            shutil.rmtree(directory)
            side = Side(program, name, etcd_binary, directory, ports, variables)
            results += [side.run(case) for case in table]
        return results + [restart]
    finally:
        side.etcd.stop(signal.SIGKILL)


def main():
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    peers = os.environ.get("GRAVEN_PEERS") or sys.exit("GRAVEN_PEERS is not set: the directory with etcd and etcdctl")
    bin_dir = os.path.join(peers, "bin") if os.path.isdir(os.path.join(peers, "bin")) else peers
    etcd, etcdctl = (os.path.join(bin_dir, name) for name in ("etcd", "etcdctl"))
    canary = sys.argv[1] == "--canary"
    program = os.path.join(bin_dir, "etcdctl-3.5.1") if canary else sys.argv[1]
    for binary in (etcd, etcdctl, program):
        if not os.access(binary, os.X_OK):
            sys.exit(f"{binary} is missing")
    tables = [list(cases(name)) for name in TABLES]
    only = os.environ.get("ONLY")
    directory = tempfile.mkdtemp(prefix="ctl-compare-")
    names = ["etcdctl"] if canary else ["etcdctl", "gravenctl"]
    try:
        ports = free_ports(3)
        pki = certificates.make(os.path.join(directory, "pki"))
        # Bound but not listening: connections are refused, and no other process can use the port.
        closed = socket.socket()
        closed.bind(("127.0.0.1", 0))
        variables = {"PKI": pki, "NOBODY": f"127.0.0.1:{closed.getsockname()[1]}",
                     "EXPIRED": certificates.serve_certificate(pki, "expired"),
                     "ELSEWHERE": certificates.serve_certificate(pki, "elsewhere")}
        expected = record(etcdctl, "etcdctl", etcd, os.path.join(directory, "expected"), ports, variables, tables)
        found = {name: record(program, name, etcd, os.path.join(directory, name), ports, variables, tables)
                 for name in names}
    finally:
        shutil.rmtree(directory, ignore_errors=True)
    table = sum(tables, []) + [Case("-", "watch across a restart of etcd")]
    if only:
        for case, want in zip(table, expected, strict=True):
            if only in case.line:
                print(f"{case.number}: {case.line}\n  {want}")
    different = sum(report_differences(name, table, expected, results, canary) for name, results in found.items())
    exceptions = sum(case.is_exception for case in table)
    print(f"{len(table)} command lines, {exceptions} of them exceptions by our own name, {different} wrong")
    sys.exit(bool(different) != canary)


def report_differences(name, table, expected, found, silent):
    """Prints and counts the cases in which the client invoked as `name` gave the wrong result."""
    count = 0
    for case, want, got in zip(table, expected, found, strict=True):
        may_differ = case.is_exception and name != "etcdctl"
        if (want == got) != may_differ:
            continue
        count += 1
        if silent:
            continue
        print(f"{case.number}: {case.line}")
        if may_differ:
            print(f"  {name} matches etcdctl, but the case is listed as an exception")
        for what, a, b in zip(("stdout", "stderr", "exit"), want, got, strict=True):
            if a != b:
                print(f"  {what} of etcdctl: {a!r}\n  {what} called {name}: {b!r}")
    return count


if __name__ == "__main__":
    main()
