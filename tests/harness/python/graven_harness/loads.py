"""What the scripts share that measure a member under the loads of graven-bench."""

NO_QUOTA = f"--quota-backend-bytes={1 << 40}"
# Millions of keys in random order change pages faster than checkpoints write them, and a fill must not be rejected.
LARGE_FILL_FLAGS = [NO_QUOTA, f"--checkpoint-bytes={2 << 30}"]


def p99(table: str, row: str) -> float:
    """Returns the p99 latency of a row, in seconds."""
    cells = next(line for line in table.splitlines() if line.startswith(f"| {row}")).split("|")
    number, unit = cells[7].split()
    return float(number) * {"us": 1e-6, "ms": 1e-3, "s": 1}[unit]
