"""The `sh` blocks of the manual's procedures."""

import re
import textwrap
from dataclasses import dataclass
from functools import cache

from graven_harness.paths import REPOSITORY

# Every block of these pages must be pasted by a scenario.
PAGES = ["INSTALL", "KUBERNETES", "MACHINES", "WITNESS", "MIGRATE", "SECURITY", "MONITOR", "BACKUP", "UPGRADE",
         "REPLICAS", "TROUBLESHOOT"]
# Except these, which need kubectl and a pod's volumes. tests/compat/kubernetes/static-pod pastes them.
NEEDS_KUBELET = "KUBERNETES: Back up"
# And these, which need helm. The scenario `bitnami` of tests/release/chart takes their steps.
NEEDS_HELM = "MIGRATE: From Bitnami's chart"


@dataclass(frozen=True)
class Block:
    # Page, heading and position below it, such as "MACHINES: Add a member, block 2".
    name: str
    text: str


@cache
def sections(page: str) -> dict[str, list[Block]]:
    """Returns the blocks below each heading of a page."""
    text = (REPOSITORY / "docs" / f"{page}.md").read_text()
    found: dict[str, list[Block]] = {}
    heading = ""
    for match in re.finditer(r"^#+ ([^\n]*)|^ *```(\w*)\n(.*?)^ *```", text, re.MULTILINE | re.DOTALL):
        if match[1]:
            heading = match[1]
        elif match[2] == "sh":
            blocks = found.setdefault(heading, [])
            blocks.append(Block(f"{page}: {heading}, block {len(blocks) + 1}", textwrap.dedent(match[3])))
    return found


def blocks(section: str) -> list[Block]:
    """Returns the blocks of "PAGE: Heading"."""
    page, heading = section.split(": ")
    return sections(page)[heading]


def all_names() -> set[str]:
    names = {block.name for page in PAGES for section in sections(page).values() for block in section}
    return names - {block.name for block in blocks(NEEDS_KUBELET) + blocks(NEEDS_HELM)}
