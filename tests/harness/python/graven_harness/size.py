"""The two sizes of the tests, as in tests/harness/size."""

import os
import sys


def skip(reason: str) -> None:
    """Reports that this machine cannot run a test, or a part of it. Exits at the full size, where every test must run."""
    if os.environ.get("GRAVEN_TEST_SIZE") == "full":
        sys.exit(f"this test cannot run here: {reason}")
    print(f"skipped: {reason}", file=sys.stderr)
