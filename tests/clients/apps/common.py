"""What the programs in Python share. Their arguments are three URLs; see applications.py."""

import sys
import time
from collections.abc import Callable

URLS = sys.argv[1:4]
# Seconds that anything may take: only a failure waits so long.
PATIENCE = 15


def equal(found: object, expected: object) -> None:
    assert found == expected, f"expected {expected!r:.130}, found {found!r:.130}"


def until(holds: Callable[[], object], what: str, seconds: float = PATIENCE) -> None:
    deadline = time.monotonic() + seconds
    while not holds():
        assert time.monotonic() < deadline, f"not within {seconds} s: {what}"
        time.sleep(0.02)
