"""Two members of Graven with a witness, operated with gravenctl."""

import json
import signal
from collections.abc import Sequence
from pathlib import Path

from .member import TIMEOUTS, Member, b64
from .processes import run, wait_until


class Pair:
    """Starts the members and adds the witness at `url`. gravenctl is beside their program, and gets `ctl_flags`."""

    def __init__(self, members: Sequence[Member], url: str, ctl_flags: Sequence[str] = ()) -> None:
        self.members, self.ctl_flags = members, ctl_flags
        for member in members:
            self.start(member)
        for member in members:
            member.wait_until_ready()
        self.ctl(members[0], "witness", "add", url)
        self.wait_for_copies(members[0], 2)

    def start(self, member: Member) -> None:
        member.start(cluster=self.members)

    def rejoin(self, member: Member) -> None:
        """Starts a member again, and waits until it has all writes."""
        self.start(member)
        member.wait_until_ready()
        self.wait_for_copies(member, 2)

    def ctl(self, member: Member, *words: str) -> str:
        gravenctl = Path(member.program).with_name("gravenctl")
        return run(gravenctl, f"--endpoints={member.url}", *TIMEOUTS, *self.ctl_flags, *words)

    def wait_for_copies(self, member: Member, copies: int) -> None:
        wait_until(f"writes have {copies} copies",
                   lambda: json.loads(self.ctl(member, "witness", "status", "-w=json"))["copies"] == copies)

    def move_leader(self, to: Member) -> None:
        def status(member: Member) -> dict:
            return json.loads(self.ctl(member, "endpoint", "status", "-w=json"))[0]["Status"]

        found = status(to)
        if found["leader"] != found["header"]["member_id"]:
            [leader] = [member for member in self.members if member is not to]
            self.ctl(leader, "move-leader", f"{found['header']['member_id']:x}")
        self.wait_for_copies(to, 2)


def survive_either_kill(members: Sequence[Member], url: str) -> None:
    """Adds the witness, kills each member while it leads, and removes the witness."""
    pair = Pair(members, url)
    for victim, survivor in (members, reversed(members)):
        pair.move_leader(victim)
        victim.stop(signal.SIGKILL)
        survivor.request("kv/put", key=b64(survivor.name), value=b64("alone"))
        pair.wait_for_copies(survivor, 1)
        pair.rejoin(victim)
        assert victim.request("kv/range", key=b64(survivor.name))["kvs"][0]["value"] == b64("alone")
    pair.ctl(members[0], "witness", "remove")
