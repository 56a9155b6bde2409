"""Runs each line of lines.txt with etcd's tools and with Graven's, linked under the same names. Output and exit code
must match. Log lines are ignored.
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

from graven_harness.arguments import GRAVEN, GRAVENCTL, GRAVENUTL, member
from graven_harness.member import Member, b64
from graven_harness.paths import ETCD_BIN
from graven_harness.processes import TIMEOUT, temp_dir

LOG = re.compile(r'^(\{"level":|\d{4}-\d\d-\d\dT|restored snapshot ).*\n', re.MULTILINE)


def make_files(etcd: Member, directory: Path) -> None:
    """Creates the files that lines.txt refers to."""
    directory.mkdir()
    etcd.etcdctl("snapshot", "save", directory / "new.db")
    for number in range(20):
        etcd.request("kv/put", key=b64(f"k{number % 7}"), value=b64("value" * 20 * number))
    etcd.request("kv/deleterange", key=b64("k1"))
    etcd.request("kv/compaction", revision=10, physical=True)
    etcd.etcdctl("snapshot", "save", directory / "good.db")
    good = (directory / "good.db").read_bytes()
    (directory / "bare.db").write_bytes(good[:-32])
    (directory / "changed.db").write_bytes(good.replace(b"value", b"Value"))
    (directory / "cut.db").write_bytes(good[:10_000])
    (directory / "text").write_text("dear diary\n" * 2000)
    (directory / "empty").mkdir()
    (directory / "full").mkdir()
    (directory / "full" / "letter").touch()


def run_line(line: str, programs: Path, files: Path, endpoint: str) -> str:
    """Runs a line in a copy of the files and returns its output and exit code."""
    env = {**os.environ, "PATH": f"{programs}:{os.environ['PATH']}", "ETCDCTL_ENDPOINTS": endpoint}
    with temp_dir() as work:
        directory = shutil.copytree(files, work / "here")
        done = subprocess.run(["sh", "-c", line], env=env, cwd=directory, capture_output=True, text=True, check=False,
                              timeout=TIMEOUT)
    # etcd and Graven keep the database at different paths.
    errors = LOG.sub("", done.stderr).replace("member/snap/db", "member/db")
    return f"{done.stdout}-- stderr\n{errors}-- exit code {done.returncode}\n"


def difference(line: str, links: Path, files: Path, endpoint: str) -> str:
    """Describes how the result of a line differs from the expected one. Empty if it does not."""
    command, _, exception = line.partition("  ~ ")
    etcds, ours = (run_line(command, programs, files, endpoint) for programs in (ETCD_BIN, links))
    if not exception:
        return "".join(difflib.unified_diff(etcds.splitlines(True), ours.splitlines(True), "etcd", "Graven"))
    if etcds == ours:
        return "marked as an exception, but the results match"
    code, text = exception.split(" ", 1)
    return "" if text in ours and ours.endswith(f"exit code {code}\n") else ours


def s27_rejects_a_forged_file_with_little_memory(work: Path) -> None:
    """The file claims a size of 1 TiB and a 1000 MiB value in its first leaf."""
    meta = struct.pack("<4I5Q", 0xED0CDAED, 2, 4096, 0, 2, 0, 2**64 - 1, 1 << 28, 0)
    checksum = 0xCBF29CE484222325
    for byte in meta:
        checksum = (checksum ^ byte) * 0x100000001B3 % 2**64
    leaf = struct.pack("<QHH5I", 2, 2, 1, 1000 << 8, 1, 16, 3, 1000 << 20) + b"key"
    (work / "forged").write_bytes((bytes(16) + meta + struct.pack("<Q", checksum)).ljust(8192, b"\0") + leaf)
    os.truncate(work / "forged", 1 << 40)
    for args in ("snapshot status", "hashkv", "snapshot restore --skip-hash-check"):
        with subprocess.Popen([GRAVENUTL, *args.split(), "forged"], cwd=work, stderr=subprocess.PIPE) as child:
            kib = os.wait4(child.pid, 0)[2].ru_maxrss
            assert b"page 2 is corrupt: element 0 has" in child.communicate()[1]
        assert kib <= 64 << 10, f"{args} took {kib} KiB"
        print(f"{args} rejects a forged file within {kib >> 10} MiB")


def a_terminal_shows_progress(endpoint: str, work: Path) -> None:
    ours, theirs = pty.openpty()
    args = [f"--endpoints={endpoint}", "--dial-timeout=60s", "snapshot", "save", "shown.db"]
    subprocess.run([GRAVENCTL, *args], cwd=work, stderr=theirs, stdout=theirs, check=True)
    assert re.match(rb"\r\[[#-]{30}\] ", os.read(ours, 4096))


def main(work: Path) -> int:
    s27_rejects_a_forged_file_with_little_memory(work)
    links = work / "links"
    links.mkdir()
    for name, program in {"etcd": GRAVEN, "etcdctl": GRAVENCTL, "etcdutl": GRAVENUTL}.items():
        (links / name).symlink_to(program)
    lines = [line for line in Path(__file__).with_name("lines.txt").read_text().splitlines() if line[:1] not in "#"]
    with member(ETCD_BIN / "etcd", work / "etcd") as etcd:
        make_files(etcd, work / "files")
        a_terminal_shows_progress(etcd.endpoint, work)
        assert difference("command -v etcdutl", links, work / "files", etcd.endpoint), "a planted difference was not found"
        differences = [(line, found) for line in lines if (found := difference(line, links, work / "files", etcd.endpoint))]
    for line, found in differences:
        print(f"DIFFERENCE: {line}\n{found[:2000]}")
    print(f"{len(lines)} lines, {sum('  ~ ' in line for line in lines)} listed exceptions, {len(differences)} wrong")
    return len(differences)


if __name__ == "__main__":
    with temp_dir() as directory:
        sys.exit(main(directory) > 0)
