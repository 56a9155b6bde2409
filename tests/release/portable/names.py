"""Checks that static programs resolve host names as Go's etcdctl does, in a root directory without libraries.

Runs in a network namespace of its own, with dnsmasq as the name server. Each name has its own loopback address, so the
address that a client connects to tells how the name was resolved.

usage: names.py DIRECTORY-OF-PROGRAMS ETCDCTL
"""

import os
import shutil
import socket
import subprocess
import sys
import tempfile
from pathlib import Path

from graven_harness.processes import TIMEOUT, ProcessGroup

PORT = 4000
DNS = {
    "both.test": "127.0.1.1",
    "m0.ns.svc.test": "127.0.1.2",
    "m0.etcd": "127.0.1.3",
    "m0.etcd.ns.svc.test": "127.0.1.4",
    "m1.other.svc.test": "127.0.1.5",
}
HOSTS = """
127.0.2.1 both.test
127.0.2.2 Peer.test peer # a comment
192.0.2.1 twice
127.0.2.3 twice
"""
POD = "nameserver 127.0.0.1\nsearch ns.svc.test svc.test\noptions ndots:5\n"
HOST = "nameserver 127.0.0.1\nsearch ns.svc.test svc.test\n"
FEDORA = "hosts: files myhostname foreign [!UNAVAIL=return] dns\n"

# The name, nsswitch.conf, resolv.conf, and the address. None is a missing file, or a name that does not resolve.
CASES = [
    ("peer", None, None, "127.0.2.2"),
    ("PEER.test", None, HOST, "127.0.2.2"),
    ("peer.test.", None, HOST, "127.0.2.2"),
    ("twice", None, HOST, "127.0.2.3"),
    ("both.test", None, HOST, "127.0.2.1"),
    ("m0.etcd", None, None, "127.0.1.3"),
    ("m0", None, POD, "127.0.1.2"),
    ("m1.other", None, POD, "127.0.1.5"),
    ("m1.other", None, HOST, "127.0.1.5"),
    ("m0.etcd", None, POD, "127.0.1.4"),
    ("m0.etcd", None, HOST, "127.0.1.3"),
    ("m0.etcd.", None, POD, "127.0.1.3"),
    ("m0", None, "nameserver 127.0.0.9\n" + HOST, "127.0.1.2"),
    ("m0", None, "nameserver 127.0.0.1\nsearch refused.example ns.svc.test\n", "127.0.1.2"),
    ("m9", None, POD, None),
    ("both.test", "hosts: dns files\n", HOST, "127.0.1.1"),
    ("m0", "hosts: files\n", POD, None),
    ("m0", FEDORA, POD, "127.0.1.2"),
    ("m0", "hosts: files foreign\n", POD, "127.0.1.2"),
    ("m0", "hosts: files [NOTFOUND=return] dns\n", POD, "127.0.1.2"),
    ("peer", "hosts: foreign files dns\n", HOST, "127.0.2.2"),
    ("peer", "\0\x01 not a configuration [\n", HOST, "127.0.2.2"),
]


def configure(root, nsswitch, resolv):
    for name, text in [("hosts", HOSTS), ("nsswitch.conf", nsswitch), ("resolv.conf", resolv)]:
        (root / "etc" / name).unlink(missing_ok=True)
        if text is not None:
            (root / "etc" / name).write_text(text)


def add_foreign_module(root):
    """A name service that crashes the program that loads it, as one from another glibc may."""
    (root / "lib").mkdir()
    source = "__attribute__((constructor)) static void crash(void) { __builtin_trap(); }"
    subprocess.run(["cc", "-shared", "-nostdlib", "-xc", "-", "-o", root / "lib/libnss_foreign.so.2"],
                   input=source, text=True, check=True)


def address_reached(root, client, name, is_expected):
    """The address that the client connects to; None if it gives up."""
    timeout = f"{TIMEOUT}s" if is_expected else "500ms"
    flags = [f"--endpoints={name}:{PORT}", f"--dial-timeout={timeout}", f"--command-timeout={timeout}"]
    with socket.create_server(("", PORT)) as listener:
        listener.settimeout(0.05)
        process = subprocess.Popen(["chroot", root, f"/{client}", *flags, "get", "key"], stderr=subprocess.DEVNULL)
        try:
            while True:
                status = process.poll()
                try:
                    with listener.accept()[0] as connection:
                        return connection.getsockname()[0]
                except TimeoutError:
                    if status is not None:
                        return None if status > 0 else f"exit status {status}"
        finally:
            process.kill()
            process.wait()


def check_member(group, root, *flags):
    member = group.start("graven", ["chroot", str(root), "/graven", "--election-timeout=15000", *flags])
    group.wait("the member serves", lambda: member.has_logged("serving client traffic"))
    put = ["/gravenctl", "--dial-timeout=60s", "--command-timeout=60s", "put", "key", "value"]
    assert subprocess.check_output(["chroot", root, *put]) == b"OK\n"
    member.stop()


def main():
    programs, etcdctl = map(Path, sys.argv[1:])
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    # Without resolv.conf, the search list comes from the host's name.
    socket.sethostname("test")
    with tempfile.TemporaryDirectory() as scratch, ProcessGroup() as group:
        root = Path(scratch)
        for program in [programs / "graven", programs / "gravenctl", etcdctl]:
            shutil.copy(program, root)
        check_member(group, root, "--data-dir=/first")
        print("a member serves in a root directory that has only the programs")

        dnsmasq = group.start("dnsmasq", [
            "dnsmasq", "--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--local=/#/",
            # Without upstream servers, it refuses what it should forward.
            "--server=/refused.example/#",
            "--bind-interfaces", "--listen-address=127.0.0.1", *(f"--host-record={n},{a}" for n, a in DNS.items())])
        group.wait("dnsmasq starts", lambda: dnsmasq.has_logged("started"))
        (root / "etc").mkdir()
        add_foreign_module(root)
        # gravenctl randomizes its retries. Files stand in for the devices, which only root could create.
        (root / "dev").mkdir()
        for name in ("random", "urandom"):
            (root / "dev" / name).write_bytes(os.urandom(4096))
        wrong = []
        for name, nsswitch, resolv, expected in CASES:
            configure(root, nsswitch, resolv)
            for client in ["etcdctl", "gravenctl"]:
                if (found := address_reached(root, client, name, expected is not None)) != expected:
                    wrong.append(f"{client}: {name} with {nsswitch!r} and {resolv!r}: {found}, not {expected}")
        assert not wrong, "\n".join(wrong)

        # The member starts only if the name resolves to the advertised address.
        configure(root, FEDORA, POD)
        check_member(group, root, "--data-dir=/second", "--initial-cluster=default=http://m0:2380",
                     f"--initial-advertise-peer-urls=http://{DNS['m0.ns.svc.test']}:2380")
    print(f"{len(CASES)} names resolve as in Go")


if __name__ == "__main__":
    main()
