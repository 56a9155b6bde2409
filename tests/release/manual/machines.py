"""Simulated machines, and an operator's shell on each. A machine is a network and a mount namespace with its own /etc,
/var and /run. All machines share /mnt. The caller must be alone in new mount, network and PID namespaces.
"""

import os
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Callable
from pathlib import Path

from graven_harness.environment import TEST_ENV
from graven_harness.paths import REPOSITORY
from graven_harness.processes import TIMEOUT, wait_until
from pages import blocks

PASTED = "pasted: "

# What systemd gives to every service. No leader may change on a busy machine, because the procedures do not retry.
SERVICE_VARIABLES = "ETCD_ELECTION_TIMEOUT=6000\nETCD_DISK_STALL_WARNING=0\nETCD_WAL_SEGMENT_BYTES=3276800\n"
SERVICE_VARIABLES += "".join(f"{name}={value}\n" for name, value in TEST_ENV.items())

# An interactive shell reads the block as if it was pasted. Unlike a person's, it exits at the first command that fails,
# also within an && list, and it keeps its variables, functions and directory in a file for the next block.
# gravenctl gets a longer default timeout, for a busy machine. It rejects the variable together with the flag.
SHELL_RC = """
PS1= PS2= HISTFILE=
gravenctl() {
    case "$*" in
        *--command-timeout*) command gravenctl "$@" ;;
        *) ETCDCTL_COMMAND_TIMEOUT=15s command gravenctl "$@" ;;
    esac
}
source ~/shell-state
trap '{ declare -p $(compgen -v | grep -vxFf ~/shell-builtins); declare -f; echo "cd $PWD"; } >~/shell-state' EXIT
PROMPT_COMMAND='status=$?; [ $status = 0 ] || exit $status'
set -eu -o pipefail +m
[ -e ~/shell-builtins ] || { compgen -v | grep -vx PATH; printf '%s\\n' PIPESTATUS FUNCNAME status; } >~/shell-builtins
"""


class Failed(AssertionError):
    def __init__(self, what: str, output: str) -> None:
        super().__init__(f"{what}:\n{output[-3000:]}")
        self.output = output


def sh(script: str) -> None:
    subprocess.run(["sh", "-ec", script], check=True)


def eventually(what: str, attempt: Callable[[], object], error: str = "") -> None:
    """Repeats `attempt` while it returns False, or fails with output that contains `error`."""
    wait_until(what, lambda: attempt() is not False,
               lambda failure: isinstance(failure, Failed) and error in failure.output, interval=0.3)


class Site:
    """The network, the programs and the shared storage of one scenario, in memory."""

    def __init__(self, work: Path, programs: dict[str, Path], has_down_replica: bool = False) -> None:
        self.work, self.machines, self.has_down_replica = work, [], has_down_replica
        sh(f"mount -t tmpfs -o mode=755 none {work}; ip link add name lan up type bridge")
        shutil.copytree(Path(__file__).parent / "stand-ins", work / "bin")
        shutil.copytree(REPOSITORY / "tools" / "package" / "files", work / "package")
        (work / "bin" / "python3").symlink_to(sys.executable)
        # A mount makes a program reachable for the services' accounts, wherever it was built.
        for name, program in programs.items():
            (work / "bin" / name).touch()
            subprocess.run(["mount", "--bind", program, work / "bin" / name], check=True)
        (work / "links").mkdir()
        for suffix in ("", "ctl", "utl"):
            (work / "links" / f"etcd{suffix}").symlink_to(work / "bin" / f"graven{suffix}")
        (work / "mnt" / "backup").mkdir(parents=True)
        (work / "mnt" / "backup").chmod(0o1777)
        (work / "shell-rc").write_text(SHELL_RC)

    def machine(self, number: int) -> Machine:
        machine = Machine(self.work, number)
        if self.has_down_replica:
            # REPLICAS.md asks for this on every member, because the replica takes one slot.
            machine.write("/etc/systemd/environment", SERVICE_VARIABLES + "ETCD_MAX_LEARNERS=2\n")
        self.machines.append(machine)
        return machine

    def logs(self) -> str:
        return "\n".join(machine.log_tail() for machine in self.machines)


class Machine:
    def __init__(self, work: Path, number: int) -> None:
        self.name, self.ip = f"m{number}", f"10.0.0.{number}"
        self.root = work / self.ip
        self.create_files()
        mounts = "; ".join(f"mount --bind {self.root}/{name} /{name}" for name in ("var", "run", "etc"))
        hold = f"mount --bind {work}/mnt /mnt; {mounts}; echo; exec sleep infinity"
        holder = subprocess.Popen(["unshare", "--mount", "--net", "sh", "-ec", hold], stdout=subprocess.PIPE)
        assert holder.stdout and holder.stdout.readline(), "cannot create a machine"
        (self.root / "pid").write_text(str(holder.pid))
        sh(f"ip link add name {self.name} up master lan type veth peer name eth0 netns {holder.pid}")
        self.enter = ["nsenter", "--target", str(holder.pid), "--mount", "--net"]
        self.shell = ["bash", "--rcfile", str(work / "shell-rc"), "--noediting", "-i"]
        version = tomllib.loads((REPOSITORY / "Cargo.toml").read_text())["workspace"]["package"]["version"]
        self.env = {"PATH": f"{work}/bin:{os.environ['PATH']}", "HOME": "/var/root", "MANUAL_WORK": str(work),
                    "MANUAL_VERSION": version, "TMPDIR": "/var/tmp", "ETCDCTL_DIAL_TIMEOUT": "20s", **TEST_ENV}
        self.run(f"ip link set lo up; ip address add {self.ip}/24 dev eth0; ip link set eth0 up")

    def create_files(self) -> None:
        for name in ("etc/default", "etc/systemd/system", "run/systemd/system", "var/lib", "var/log", "var/root", "var/tmp"):
            (self.root / name).mkdir(parents=True)
        for name in ("alternatives", "ld.so.cache", "ssl/openssl.cnf"):
            sh(f"[ ! -e /etc/{name} ] || cp -RP --parents /etc/{name} {self.root}")
        # A user namespace has only root.
        has_accounts = int(Path("/proc/self/uid_map").read_text().split()[2]) > 1
        ids = {"root": 0, "graven": 901 * has_accounts, "etcd": 902 * has_accounts}
        self.write("/etc/passwd", "".join(f"{name}:x:{id}:{id}::/var/root:/bin/sh\n" for name, id in ids.items()))
        self.write("/etc/group", "".join(f"{name}:x:{id}:\n" for name, id in ids.items()))
        self.write("/etc/hosts", "127.0.0.1 localhost\n")
        self.write("/etc/systemd/environment", SERVICE_VARIABLES)
        self.write("/var/log/journal", "")
        self.write("/var/root/shell-state", "cd\n")

    def path(self, path: str) -> Path:
        """Returns where a file in this machine's /etc, /var or /run is for the scenario."""
        return self.root / path.lstrip("/")

    def write(self, path: str, text: str) -> None:
        self.path(path).parent.mkdir(parents=True, exist_ok=True)
        self.path(path).write_text(text)

    def run(self, commands: str) -> str:
        """Types the commands into the operator's shell, and returns their standard output."""
        # Files, because a background process would keep a pipe open.
        out, err = self.root / "stdout", self.root / "stderr"
        with out.open("w") as stdout, err.open("w") as stderr:
            try:
                status = subprocess.run([*self.enter, *self.shell], input=f"{commands}\n".encode(), env=self.env,
                                        stdout=stdout, stderr=stderr, timeout=TIMEOUT, start_new_session=True).returncode
            except subprocess.TimeoutExpired:
                status = "a timeout"
        if status != 0:
            raise Failed(f"on {self.name}:\n{commands}\nended with {status}", out.read_text() + err.read_text())
        return out.read_text()

    def paste(self, section: str, *numbers: int, repeat_on: str | None = None) -> str:
        """Pastes the blocks with these numbers, or all, of "PAGE: Heading". A block is repeated while it fails with
        `repeat_on`; give that only where the page says to repeat.
        """
        outputs = []
        for block in [blocks(section)[number - 1] for number in numbers] or blocks(section):
            print(f"{PASTED}{block.name}", flush=True)
            if repeat_on is None:
                outputs.append(self.run(block.text))
            else:
                eventually(block.name, lambda block=block: outputs.append(self.run(block.text)), repeat_on)
        return "".join(outputs)

    def close_shell(self) -> None:
        """Forgets the shell's variables, so that the next procedure cannot depend on the last one."""
        self.write("/var/root/shell-state", "cd\n")

    def log_tail(self) -> str:
        lines = self.path("/var/log/journal").read_text(errors="replace").splitlines()[-12:]
        return "\n".join([f"--- the end of {self.name}'s log", *(line[:400] for line in lines)])
