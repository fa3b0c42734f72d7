"""redis-rs in both versions of the protocol, as Client and as ClusterClient. See everyday.py."""

import subprocess

from everyday import BUILT, HERE, build, drive, skip_unless
from harness import require_program

require_program("cargo")
package = ["--quiet", "--frozen", "--manifest-path", HERE / "redis_rs/Cargo.toml"]
skip_unless(subprocess.run(["cargo", "fetch", *package], capture_output=True).returncode == 0, "redis-rs")
build("cargo", "build", *package, "--target-dir", BUILT / "redis-rs")
for protocol in ("resp2", "resp3"):
    drive(f"redis-rs, {protocol}", BUILT / "redis-rs/debug/everyday", protocol)
