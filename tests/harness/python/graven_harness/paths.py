"""Where the repository and etcd are."""

import os
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[4]
# The programs that tests/compat/install has installed.
ETCD_BIN = Path(os.environ.get("GRAVEN_PEERS", REPOSITORY / "target" / "peers")).resolve() / "bin"
