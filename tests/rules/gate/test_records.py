"""Tests which steps .ci/run skips, in a repository of its own with three small steps."""

import os
import shutil
import signal
import subprocess
import tempfile
import unittest
from pathlib import Path

RUNNER = Path(__file__).resolve().parents[3] / ".ci/run"
STEPS = """
CHANGE_STEPS=$'first\\nsecond'
RELEASE_STEPS=third
NOT_FOR_RELEASES=first
declare -A START_EARLY=([second]=third:19)
step_first() { echo ran first; }
step_second() { echo ran second; eval "${SECOND:-}"; true; }
step_third() { echo ran third; eval "${THIRD:-}"; true; }
"""
BOTH = ["first", "second"]


class Records(unittest.TestCase):
    def setUp(self) -> None:
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.environment = {name: value for name, value in os.environ.items()
                            if not name.startswith(("GIT_", "GRAVEN_", "CARGO_TARGET_DIR"))}
        self.environment["GIT_CONFIG_GLOBAL"] = os.devnull
        (self.root / ".ci").mkdir()
        self.runner = shutil.copy(RUNNER, self.root / ".ci")
        (self.root / ".ci/steps").write_text(STEPS)
        (self.root / ".gitignore").write_text("/target\n")
        (self.root / "source").write_text("1")
        for command in ["init", "add --all", "-c user.name=test -c user.email=test@localhost commit -m files"]:
            subprocess.run(["git", *command.split()], cwd=self.root, env=self.environment, check=True, capture_output=True)

    def gate(self, *arguments: str, code: int = 0, **variables: str) -> list[str]:
        """Returns the steps that ran."""
        done = subprocess.run([self.runner, *arguments], env=self.environment | variables, text=True, capture_output=True)
        self.assertEqual(done.returncode, code, done)
        return [line.removeprefix("ran ") for line in done.stdout.splitlines() if line.startswith("ran ")]

    def test_a_passed_step_is_skipped(self) -> None:
        self.assertEqual(self.gate("release"), ["second", "third"])
        self.assertEqual(self.gate(), ["first"])
        self.assertEqual(self.gate("first", "release"), [])
        self.assertEqual(self.gate("--again"), BOTH)

    def test_other_files_or_settings_run_it_again(self) -> None:
        self.gate()
        for name in ["source", "untracked"]:
            (self.root / name).write_text("2")
            self.assertEqual(self.gate(), BOTH)
        self.assertEqual(self.gate(GRAVEN_SEEDS="1"), BOTH)
        self.assertEqual(self.gate(), BOTH)

    def test_a_failure_removes_the_record(self) -> None:
        self.gate("release")
        self.gate("--again", "--keep-going", "release", code=1, SECOND="false", THIRD="false")
        self.assertEqual(self.gate("release"), ["second", "third"])

    def test_a_step_during_which_files_change_is_not_recorded(self) -> None:
        self.gate(SECOND="echo 2 >source")
        (self.root / "source").write_text("1")
        self.assertEqual(self.gate(), ["second"])

    def test_an_interrupted_run_ends_its_step_and_goes_on_from_there(self) -> None:
        self.assertRegex(self.interrupt_second(signal.SIGTERM), "second +unfinished")
        self.assertEqual(self.gate(), ["second"])

    def test_a_killed_run_does_so_too(self) -> None:
        self.interrupt_second(signal.SIGKILL)
        self.assertEqual(self.gate(), ["second"])

    def interrupt_second(self, number: signal.Signals) -> str:
        """Returns the output after the signal."""
        environment = self.environment | {"SECOND": "sh -c 'echo waiting; exec sleep 600'"}
        with subprocess.Popen([self.runner], env=environment, text=True, stdout=subprocess.PIPE,
                              stderr=subprocess.STDOUT) as run:
            self.assertIn("waiting\n", run.stdout or [])
            run.send_signal(number)
            # The pipe ends only when the step has ended too.
            output = run.communicate(timeout=300)[0]
        self.assertEqual(run.returncode, -number)
        return output

    def test_an_unreadable_record_runs_the_step(self) -> None:
        self.gate()
        record = self.root / "target/ci/second.passed"
        intact = record.read_bytes()
        for contents in [b"\x00" + intact, b"", b"\xff", intact[:-3], record.with_stem("first").read_bytes()]:
            record.write_bytes(contents)
            self.assertEqual(self.gate(), ["second"], contents)
        record.unlink()
        record.mkdir()
        self.assertEqual(self.gate(), ["second"])

    def test_a_second_run_at_the_same_time_is_rejected(self) -> None:
        self.assertEqual(self.gate("second", SECOND='.ci/run first || echo "ran into $?"'), ["second", "into 2"])

    def test_nothing_is_recorded_without_git(self) -> None:
        shutil.rmtree(self.root / ".git")
        self.gate()
        self.assertEqual(self.gate(), BOTH)

    def test_an_unknown_step_is_an_error(self) -> None:
        for name in ["fourth", "", "first second", "*"]:
            self.assertEqual(self.gate("first", name, code=2), [])


if __name__ == "__main__":
    unittest.main()
