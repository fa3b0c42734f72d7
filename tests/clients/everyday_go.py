"""go-redis, version 9, as Client and as ClusterClient. See everyday.py."""

import shutil

from everyday import BUILT, HERE, UNPACKED, build, drive, skip_unless

go, sources = UNPACKED / "usr/lib/go-1.23/bin/go", UNPACKED / "usr/share/gocode"
skip_unless(go.is_file() and (sources / "src/github.com/redis/go-redis").is_dir(), "go-redis")
# Without a proxy of modules, `/v9` is understood only by a package in GOPATH that has a go.mod.
root = BUILT / "go"
package = root / "src/everyday"
package.mkdir(parents=True, exist_ok=True)
(package / "go.mod").write_text("module everyday\n")
shutil.copy(HERE / "everyday.go", package)
places = {"GOROOT": str(go.parents[1]), "GOPATH": f"{root}:{sources}", "GOCACHE": str(root / "cache")}
build(go, "build", "-o", root / "everyday", "everyday", GO111MODULE="off", CGO_ENABLED="0", **places)
drive("go-redis", root / "everyday")
