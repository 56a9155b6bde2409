"""The variables of every program that a test starts. tests/harness/src/test_support/environment.rs describes them."""

import os
import re
import sys

from .paths import REPOSITORY


def _cores() -> str:
    cores = os.environ.get("GRAVEN_TEST_CORES", "8")
    if not re.fullmatch("[1-9][0-9]*|machine", cores):
        sys.exit("GRAVEN_TEST_CORES must be a positive number or machine")
    return str(len(os.sched_getaffinity(0))) if cores == "machine" else cores


# Add these to an environment that is not a copy of `os.environ`.
TEST_ENV = dict(line.split("=", 1) for line in (REPOSITORY / "tests/harness/metadata.env").read_text().split())
TEST_ENV["GOMAXPROCS"] = _cores()
