"""The programs of a script that takes `GRAVEN [DIRECTORY]`. Importing this module reads the command line.

DIRECTORY has gravenctl, gravenutl and graven-bench. By default they are beside GRAVEN.
"""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from .member import Member
from .processes import ProcessGroup, temp_dir

if len(sys.argv) not in (2, 3) or sys.argv[1] in ("-h", "--help"):
    sys.exit(f"usage: {sys.argv[0]} GRAVEN [DIRECTORY OF THE OTHER BINARIES]")
GRAVEN = Path(sys.argv[1]).resolve()
TOOLS = Path(sys.argv[2]).resolve() if sys.argv[2:] else GRAVEN.parent
GRAVENCTL, GRAVENUTL, BENCH = (TOOLS / name for name in ("gravenctl", "gravenutl", "graven-bench"))
FAST_LOGINS = "--bcrypt-cost=4"


def member(program: Path, data_dir: Path, *flags: str) -> Member:
    """A single member, for a `with` statement."""
    return Member(program, data_dir, [FAST_LOGINS, *flags], bench_program=BENCH)


@contextmanager
def cluster(size: int, *flags: str, stem: str = "graven") -> Iterator[list[Member]]:
    """Runs members of GRAVEN named STEM-0, STEM-1 and so on. In a flag, `{endpoint}` is the member's own."""
    with temp_dir() as directory, ProcessGroup() as group:
        members = [Member(GRAVEN, directory / str(n), [FAST_LOGINS], name=f"{stem}-{n}", group=group,
                          bench_program=BENCH) for n in range(size)]
        for each in members:
            each.start(*(flag.replace("{endpoint}", each.endpoint) for flag in flags), cluster=members)
        for each in members:
            each.wait_until_ready()
        yield members
