"""A simulated SSD, which has a cache and slows as it fills."""

import contextlib
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from .devices import Device

CAPACITY_BYTES = 1 << 30
CACHE_BYTES = 128 << 20
CACHE_BYTES_PER_SECOND = 120 << 20
EMPTY_BYTES_PER_SECOND = 50 << 20


@dataclass
class Flash:
    # Garbage collection begins when this much has been written.
    erased_bytes: int

    def rate(self, written: int, used_share: float) -> float:
        if written < CACHE_BYTES:
            return CACHE_BYTES_PER_SECOND
        return EMPTY_BYTES_PER_SECOND if written < self.erased_bytes else steady_rate(used_share)


def steady_rate(used_share: float) -> float:
    """Bytes a second. The fuller the drive, the more data its garbage collection has to move."""
    return EMPTY_BYTES_PER_SECOND * (1 - 0.8 * used_share)


@contextlib.contextmanager
def simulated(flash: Flash, device: Device) -> Iterator[None]:
    """Adjusts the device's limit. Only blocks that were written count as used, and not those that a file reserves."""
    ended, before = threading.Event(), device.count("bytes")

    def adjust() -> None:
        limit = 0.0
        while not ended.wait(0.05):
            rate = flash.rate(device.count("bytes") - before, device.used_bytes() / CAPACITY_BYTES)
            # Each change empties the device's queue, so small ones are left out.
            if abs(limit / rate - 1) > 0.01:
                limit = rate
                device.change({"byte-rate": f"{limit:.0f}/s"})

    with device.limited(rested=True), ThreadPoolExecutor() as pool:
        device.change({"byte-rate": f"{CACHE_BYTES_PER_SECOND}/s"})
        adjusting = pool.submit(adjust)
        try:
            yield
        finally:
            ended.set()
        adjusting.result()
