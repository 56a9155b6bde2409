#!/usr/bin/env python3
"""Two machines with a witness. Each has a member, and a PostgreSQL server whose Patroni uses only that member.

When the standby's machine is lost, the primary must stay the primary. When the primary's is lost, the standby must take
over with all data. Each time the lost member was the leader.

usage: witness.py POSTGRESQL-BIN-DIRECTORY GRAVEN
"""

import os
import signal
import sys
import tempfile
import time
from pathlib import Path

from failover import TTL, etcd_config, fail_over, start_nodes
from graven_harness.member import Member
from graven_harness.processes import ProcessGroup
from graven_harness.witness import Pair


def check(programs: ProcessGroup, directory: str, binaries: str, graven: Path) -> None:
    hub, *members = (Member(graven, Path(directory, name), name=name, group=programs) for name in ("hub", "m1", "m2"))
    hub.start()
    hub.wait_until_ready()
    pair = Pair(members, f"{hub.url}/sites/1")
    # Otherwise Patroni would learn the other member's address.
    etcd3 = [etcd_config(member.endpoint, None) | {"use_proxies": "true"} for member in members]
    first, second = start_nodes(programs, directory, binaries, etcd3)

    pair.move_leader(members[1])
    members[1].stop(signal.SIGKILL)
    second.kill()
    # Without a store, the primary would demote itself before its lock expires.
    end = time.monotonic() + TTL + 2
    while time.monotonic() < end:
        assert first.is_up("primary"), "the first has stopped being the primary"
        time.sleep(0.5)
    first.sql("CREATE TABLE alone AS SELECT 1 AS number")
    assert not first.patroni.has_logged("ERROR"), "a request of the first has failed"
    pair.rejoin(members[1])
    second.patroni.start()
    programs.wait("the second follows again", lambda: second.is_up("synchronous"))

    pair.move_leader(members[0])
    members[0].stop(signal.SIGKILL)
    fail_over(programs, first, second)
    assert second.sql("SELECT number FROM alone") == [(1,)], "a row is lost"


def main() -> None:
    """Runs the test once, in a temporary directory."""
    binaries, graven = sys.argv[1:]
    with tempfile.TemporaryDirectory() as directory, ProcessGroup() as programs:
        os.chmod(directory, 0o755)
        try:
            check(programs, directory, binaries, Path(graven).resolve())
        except AssertionError as error:
            sys.exit(f"{programs.tails()}\nPatroni with a witness: FAILED: {error}")
        print("Patroni with a witness: the first kept its role, and then the second took over with all rows")


if __name__ == "__main__":
    main()
