"""image.py ARCHIVE: runs the image without flags, and then as a server for other hosts."""

import sys
import tempfile
from pathlib import Path

from containers import Container, Image, isolate, redis, wait_until

# Unlike 127.0.0.1, this reaches only a server that listens on all addresses.
OTHER_ADDRESS = "127.0.0.2"


def is_healthy(container):
    kind, *command = container.image.config["Healthcheck"]["Test"]
    assert kind == "CMD", "the check needs a shell"
    return container.execute(*command)[0] == 0


def start(image, work, **options):
    container = Container(image, work / "log", **options)
    wait_until(lambda: container.assert_running() or is_healthy(container), "the container is healthy")
    return container


def without_flags(image, work):
    container = start(image, work)
    assert redis("127.0.0.1", "SET key value", "GET key") == ["+OK", "value"]
    assert container.execute("ringlane", "get", "key")[1].strip() == "value"
    assert "epoll" in container.log.read_text(), container.log.read_text()
    try:
        redis(OTHER_ADDRESS, "PING")
    except ConnectionRefusedError:
        pass
    else:
        raise AssertionError("it listens on all addresses without a password")
    container.stop()
    assert not is_healthy(container)


def for_other_hosts(image, work):
    variables = {"RINGLANE_LISTEN": "0.0.0.0"}
    refused = Container(image, work / "log", variables)
    assert refused.process.wait(60) == 1
    assert "--allow-anonymous" in refused.log.read_text()

    (work / "password").write_text("secret\n")
    (work / "password").chmod(0o444)
    variables |= {"RINGLANE_REQUIREPASS_FILE": "/etc/ringlane/password", "RINGLANE_SNAPSHOT_DIR": "/var/lib/ringlane"}
    mounts = ["--tmpfs", "/etc/ringlane", "--ro-bind", work / "password", "/etc/ringlane/password"]
    # A new volume takes the owner of the image's directory.
    mounts += ["--bind", image.root / "var/lib/ringlane", "/var/lib/ringlane"]
    for expected in ["+OK", "$-1"]:
        container = start(image, work, variables=variables, mounts=mounts)
        assert redis(OTHER_ADDRESS, "PING")[0].startswith("-NOAUTH")
        assert redis(OTHER_ADDRESS, "AUTH secret", "SET kept value NX") == ["+OK", expected]
        container.stop()


def main():
    isolate()
    with tempfile.TemporaryDirectory() as directory:
        work = Path(directory)
        image = Image(sys.argv[1], work)
        assert image.process["user"]["uid"] != 0
        assert [path.name for path in image.root.glob("**/*bin/*")] == ["ringlane"]
        for check in [without_flags, for_other_hosts]:
            print(check.__name__.replace("_", " "), flush=True)
            check(image, work)


main()
