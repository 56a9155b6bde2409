#!/usr/bin/env python3
"""Two PostgreSQL servers under Patroni: one leads, it is killed, the other one takes over.

usage: failover.py POSTGRESQL-BIN-FOLDER ETCD-HOST:PORT [CERTIFICATES]

With certificates (see tests/compat/secure/serve.py) Patroni shows one to etcd and logs in.
"""

import json
import os
import shutil
import signal
import sys
import tempfile
import urllib.error
import urllib.request
from typing import Any

import psycopg

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", "programs"))

from programs import Programs, free_ports

# Patroni's least time until a leader that says nothing is replaced, in seconds.
TTL = 20


def etcd(endpoint: str, pki: str | None) -> dict[str, str]:
    """How Patroni finds it."""
    if not pki:
        return {"host": endpoint}
    return {"host": endpoint, "protocol": "https", "cacert": f"{pki}/ours.pem", "cert": f"{pki}/nameless.pem",
            "key": f"{pki}/nameless.key", "username": "patroni", "password": "secret"}


class Node:
    """One Patroni with its PostgreSQL."""

    def __init__(self, programs: Programs, name: str, folder: str, binaries: str, etcd3: dict[str, str]) -> None:
        self.folder = os.path.join(folder, name)
        self.api, self.port = free_ports(2)
        os.mkdir(self.folder, 0o700)
        secret = {"password": "secret"}
        config = {
            "scope": "graven",
            "name": name,
            "restapi": {"listen": f"127.0.0.1:{self.api}", "connect_address": f"127.0.0.1:{self.api}"},
            "etcd3": etcd3,
            "bootstrap": {
                "dcs": {"ttl": TTL, "loop_wait": 2, "retry_timeout": 3, "synchronous_mode": True},
                "initdb": [{"encoding": "UTF8"}],
            },
            "postgresql": {
                "listen": f"127.0.0.1:{self.port}",
                "connect_address": f"127.0.0.1:{self.port}",
                "data_dir": os.path.join(self.folder, "data"),
                "bin_dir": binaries,
                "pgpass": os.path.join(self.folder, "pgpass"),
                "pg_hba": ["host all all 127.0.0.1/32 trust", "host replication all 127.0.0.1/32 trust"],
                "authentication": {
                    "superuser": {"username": "postgres", **secret},
                    "replication": {"username": "copy", **secret},
                },
                # An answer to a write means that the other server has it.
                "parameters": {"unix_socket_directories": self.folder, "synchronous_commit": "remote_apply"},
            },
        }
        path = os.path.join(self.folder, "patroni.json")
        with open(path, "w", encoding="utf-8") as file:
            json.dump(config, file)
        # PostgreSQL refuses to run as root.
        user: dict[str, Any] = {}
        if os.geteuid() == 0:
            user = {"user": "postgres", "group": "postgres", "extra_groups": []}
            for owned in (self.folder, path):
                shutil.chown(owned, "postgres", "postgres")
        self.patroni = programs.start(
            f"Patroni {name}", [os.path.join(os.path.dirname(sys.executable), "patroni"), path],
            cwd=self.folder, env={**os.environ, "HOME": self.folder}, **user)

    def is_up(self, role: str) -> bool:
        """Whether Patroni says that its server has this role."""
        try:
            with urllib.request.urlopen(f"http://127.0.0.1:{self.api}/{role}", timeout=5) as answer:
                return answer.status == 200
        except (urllib.error.URLError, OSError):
            return False

    def sql(self, text: str) -> list[tuple[Any, ...]]:
        with psycopg.connect(host="127.0.0.1", port=self.port, user="postgres", autocommit=True) as connection:
            cursor = connection.execute(text)
            return cursor.fetchall() if cursor.description else []

    def kill(self) -> None:
        """The machine is gone: neither Patroni nor PostgreSQL can say goodbye."""
        with open(os.path.join(self.folder, "data", "postmaster.pid"), encoding="utf-8") as file:
            postmaster = int(file.readline())
        self.patroni.end(signal.SIGKILL)
        os.kill(postmaster, signal.SIGKILL)


def check(programs: Programs, folder: str, binaries: str, etcd3: dict[str, str]) -> None:
    """Patroni logs a line in each of its turns, after which it is asked again."""
    first = Node(programs, "one", folder, binaries, etcd3)
    programs.wait("the first leads", lambda: first.is_up("primary"))
    second = Node(programs, "two", folder, binaries, etcd3)
    programs.wait("the second follows, and writes wait for it", lambda: second.is_up("synchronous"))
    first.sql("CREATE TABLE kept AS SELECT generate_series(1, 1000) AS number")
    assert second.sql("SELECT count(*) FROM kept") == [(1000,)], "the second does not have the rows"
    first.kill()
    programs.wait("the second leads", lambda: second.is_up("primary"))
    # Patroni says so as soon as it holds the lock, a little before its server takes writes.
    programs.wait("it takes writes", lambda: second.sql("SELECT pg_is_in_recovery()") == [(False,)])
    second.sql("INSERT INTO kept VALUES (1001)")
    assert second.sql("SELECT count(*) FROM kept") == [(1001,)], "rows are lost"


def main() -> None:
    """Once, in a folder of its own."""
    binaries, endpoint, *pki = sys.argv[1:]
    with tempfile.TemporaryDirectory() as folder, Programs() as programs:
        os.chmod(folder, 0o755)
        try:
            check(programs, folder, binaries, etcd(endpoint, pki[0] if pki else None))
        except AssertionError as error:
            sys.exit(f"{programs.tails()}\nPatroni: FAILED: {error}")
        print(f"Patroni{' with a certificate and a login' if pki else ''}: the second server took over with all rows")


if __name__ == "__main__":
    main()
