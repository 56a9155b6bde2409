"""Gives the lines of lines.txt to etcd's programs and to Graven's, called through links by the same names: output and exit
code must be the same. Lines of logs do not count.
"""

import difflib
import os
import pty
import re
import shutil
import struct
import subprocess
import sys
from pathlib import Path

from stage import BIN, GRAVEN, GRAVENCTL, GRAVENUTL, PATIENCE, Member, encoded, linked, member, scratch

LOG = re.compile(r'^(\{"level":|\d{4}-\d\d-\d\dT|restored snapshot |storage version up-to-date).*\n', re.MULTILINE)


def make_files(etcd: Member, folder: Path) -> None:
    """What the lines speak of."""
    folder.mkdir()
    etcd.ctl("snapshot", "save", folder / "new.db")
    for number in range(20):
        etcd.ask("kv/put", key=encoded(f"k{number % 7}"), value=encoded("value" * 20 * number))
    etcd.ask("kv/deleterange", key=encoded("k1"))
    etcd.ask("kv/compaction", revision=10, physical=True)
    etcd.ctl("snapshot", "save", folder / "good.db")
    good = (folder / "good.db").read_bytes()
    (folder / "bare.db").write_bytes(good[:-32])
    (folder / "changed.db").write_bytes(good.replace(b"value", b"Value"))
    (folder / "cut.db").write_bytes(good[:10_000])
    (folder / "text").write_text("dear diary\n" * 2000)
    (folder / "empty").mkdir()
    (folder / "full").mkdir()
    (folder / "full" / "letter").touch()


def outcome(line: str, programs: Path, files: Path, endpoint: str) -> str:
    """In a copy of the files."""
    env = {**os.environ, "PATH": f"{programs}:{os.environ['PATH']}", "ETCDCTL_ENDPOINTS": endpoint}
    with scratch() as work:
        folder = shutil.copytree(files, work / "here")
        done = subprocess.run(["sh", "-c", line], env=env, cwd=folder, capture_output=True, text=True, check=False,
                              timeout=PATIENCE)
    # Where the database is in a data directory.
    errors = LOG.sub("", done.stderr).replace("member/snap/db", "member/db")
    return f"{done.stdout}-- stderr\n{errors}-- exit code {done.returncode}\n"


def fault(line: str, links: Path, files: Path, endpoint: str) -> str:
    """What is wrong with a line; nothing if all is well."""
    command, _, instead = line.partition("  ~ ")
    etcds, ours = (outcome(command, programs, files, endpoint) for programs in (BIN, links))
    if not instead:
        return "".join(difflib.unified_diff(etcds.splitlines(True), ours.splitlines(True), "etcd", "Graven"))
    if etcds == ours:
        return "it is marked, and the same"
    code, text = instead.split(" ", 1)
    return "" if text in ours and ours.endswith(f"exit code {code}\n") else ours


def s27_a_forged_file_costs_little_memory(work: Path) -> None:
    """It claims 1 TiB, and a value of 1000 MiB in its first leaf."""
    meta = struct.pack("<4I5Q", 0xED0CDAED, 2, 4096, 0, 2, 0, 2**64 - 1, 1 << 28, 0)
    checksum = 0xCBF29CE484222325
    for byte in meta:
        checksum = (checksum ^ byte) * 0x100000001B3 % 2**64
    leaf = struct.pack("<QHH5I", 2, 2, 1, 1000 << 8, 1, 16, 3, 1000 << 20) + b"key"
    (work / "forged").write_bytes((bytes(16) + meta + struct.pack("<Q", checksum)).ljust(8192, b"\0") + leaf)
    os.truncate(work / "forged", 1 << 40)
    for words in ("snapshot status", "hashkv", "snapshot restore --skip-hash-check"):
        with subprocess.Popen([GRAVENUTL, *words.split(), "forged"], cwd=work, stderr=subprocess.PIPE) as child:
            kib = os.wait4(child.pid, 0)[2].ru_maxrss
            assert b"page 2 is damaged: element 0 has" in child.communicate()[1]
        assert kib <= 64 << 10, f"{words} took {kib} KiB"
        print(f"{words} refuses a forged file within {kib >> 10} MiB")


def a_terminal_shows_progress(endpoint: str, work: Path) -> None:
    ours, theirs = pty.openpty()
    words = [f"--endpoints={endpoint}", "--dial-timeout=60s", "snapshot", "save", "shown.db"]
    subprocess.run([GRAVENCTL, *words], cwd=work, stderr=theirs, stdout=theirs, check=True)
    assert re.match(rb"\r\[[#-]{30}\] ", os.read(ours, 4096))


def main(work: Path) -> int:
    s27_a_forged_file_costs_little_memory(work)
    links = linked(work / "links", {"etcd": GRAVEN, "etcdctl": GRAVENCTL, "etcdutl": GRAVENUTL})
    lines = [line for line in Path(__file__).with_name("lines.txt").read_text().splitlines() if line[:1] not in "#"]
    with member(BIN / "etcd", work / "etcd") as etcd:
        make_files(etcd, work / "files")
        a_terminal_shows_progress(etcd.endpoint, work)
        assert fault("command -v etcdutl", links, work / "files", etcd.endpoint), "a planted difference was not found"
        faults = [(line, found) for line in lines if (found := fault(line, links, work / "files", etcd.endpoint))]
    for line, found in faults:
        print(f"DIFFERENCE: {line}\n{found[:2000]}")
    print(f"{len(lines)} lines, {sum('  ~ ' in line for line in lines)} listed exceptions, {len(faults)} wrong")
    return len(faults)


if __name__ == "__main__":
    with scratch() as folder:
        sys.exit(main(folder) > 0)
