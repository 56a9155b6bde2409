"""The sizes and the seeds of the tests, as in tests/harness/src/test_size."""

import os
import sys


def seed(usual: int) -> int:
    """The seed of a script: GRAVEN_SEED, or else `usual`. Exits if the variable is malformed."""
    text = os.environ.get("GRAVEN_SEED", str(usual))
    if not text.isdecimal():
        sys.exit(f"GRAVEN_SEED has the invalid value {text!r}")
    return int(text)


def skip(reason: str) -> None:
    """Reports that this machine cannot run a test, or a part of it. Exits at the full size, where every test must run."""
    if os.environ.get("GRAVEN_TEST_SIZE") == "full":
        sys.exit(f"this test cannot run here: {reason}")
    print(f"skipped: {reason}", file=sys.stderr)
