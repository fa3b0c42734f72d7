"""hiredis, which knows nothing of clusters. See everyday.py."""

import os

from everyday import BUILT, build, drive, skip_unless
from harness import require_program

require_program("cc")
skip_unless(os.path.isfile("/usr/include/hiredis/hiredis.h"), "libhiredis-dev")
build("cc", "-Wall", "-o", BUILT / "hiredis", "everyday.c", "-lhiredis")
drive("hiredis", BUILT / "hiredis", modes=["plain"])
