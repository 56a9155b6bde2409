"""Each script and each cluster trial is run by a step of the gate or by a campaign."""

import os
import unittest
from pathlib import Path

from callers import TRIALS, never_run

ROOT = Path(__file__).resolve().parents[3]
# Files and folders that check nothing themselves.
NOT_CHECKS = (
    # Measurements without a verdict.
    "bench/scripts/disk/cold", "bench/scripts/disk/large", "bench/scripts/redis", "tests/times",
    "bench/scripts/clients", "bench/scripts/gateway-watchers", "tests/release/pages/console_speed.py",
    # These write files of the repository.
    "tests/compat/formats/make", "tests/compat/formats/make-library", "tests/release/pages/console_picture.py",
    # Libraries and wrappers of tests.
    "tests/harness/python/", "tests/release/manual/stand-ins/", "tests/system/cluster/freezes/",
)


def read_scripts() -> dict[str, str]:
    paths = [Path(folder, name) for top in (".ci", "bench/scripts", "tests")
             for folder, _, names in os.walk(ROOT / top) for name in names]
    paths = [path for path in paths if not {"target", "node_modules", "corpus"} & set(path.relative_to(ROOT).parts)]
    return {str(path.relative_to(ROOT)): path.read_text() for path in paths
            if path.suffix in (".py", ".sh") or path.read_bytes().startswith((b"#!/", b"# shellcheck"))}


SCRIPTS = read_scripts()


def orphans(changes: dict[str, str]) -> list[str]:
    scripts = SCRIPTS | changes
    found = never_run(scripts | {TRIALS: (ROOT / TRIALS).read_text()}, set(scripts))
    return [name for name in found if not any(Path(name).is_relative_to(other) for other in NOT_CHECKS)]


class Callers(unittest.TestCase):
    maxDiff = None

    def test_every_check_runs(self) -> None:
        self.assertEqual(orphans({}), [], "run these in .ci/steps or tests/campaigns, or delete them")

    def test_only_a_call_counts(self) -> None:
        for line, expected in [
            ("part_new() { tests/new; }", []),
            ("# tests/new", ["tests/new"]),
            ("true # tests/new", ["tests/new"]),
            ("true;# tests/new", ["tests/new"]),
            ("true new", ["tests/new"]),
            ('echo "see tests/new"', ["tests/new"]),
            ('echo >&2 "see tests/new"', ["tests/new"]),
            ('echo "$(date): see tests/new"', ["tests/new"]),
            ('echo "it says $(tests/new)"', []),
            ("shellcheck tests/new", ["tests/new"]),
            ("uncalled() {\n\ttests/new\n}", ["tests/campaigns: uncalled", "tests/new"]),
        ]:
            changes = {"tests/new": "#!/bin/sh\n", "tests/campaigns": f"{SCRIPTS['tests/campaigns']}{line}\n"}
            self.assertEqual(orphans(changes), expected, line)

    def test_a_trial_in_a_comment_is_found(self) -> None:
        campaigns = SCRIPTS["tests/campaigns"].replace("part_cluster_audit", "# part_cluster_audit")
        self.assertEqual(orphans({"tests/campaigns": campaigns}), ["tests/cluster/run: audit", "trial audit"])

    def test_a_part_that_no_campaign_selects_is_found(self) -> None:
        campaigns = SCRIPTS["tests/campaigns"].replace("run --etcd", "run")
        self.assertIn("tests/compat/run: part_logs", orphans({"tests/campaigns": campaigns}))

    def test_a_step_that_is_not_listed_is_found(self) -> None:
        steps = SCRIPTS[".ci/steps"] + "step_browser() { true; }\n"
        self.assertEqual(orphans({".ci/steps": steps}), [".ci/steps: step_browser"])


if __name__ == "__main__":
    unittest.main()
