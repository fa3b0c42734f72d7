"""The examples, and Django's own cache tests from the source distribution in DJANGO_SOURCE."""

import glob
import importlib.util
import os
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import pytest

SUITE = """
from cache import tests
from django.test import TestCase, override_settings

backend = dict(BACKEND="ringlane.django.RinglaneCache", LOCATION={url!r})

@override_settings(CACHES=tests.caches_setting_for_tests(backend, exclude=["cull", "zero_cull"]))
class Tests(tests.BaseCacheTests, TestCase):
    pass
"""


def unavailable(reason):
    (pytest.fail if os.environ.get("RINGLANE_REQUIRE") == "all" else pytest.skip)(reason)


def example(name, **environment):
    command = [sys.executable, Path(__file__).parents[1] / "examples" / name]
    return subprocess.check_output(command, env=os.environ | environment, text=True, timeout=60)


def test_sessions_and_rate_limiter(url):
    assert example("sessions.py", RINGLANE_URL=url) == "{'user': 'Ada', 'cart': ['book']}\nafter logout: None\n"
    assert example("rate_limiter.py", RINGLANE_URL=url) == "allowed 10 of 25\n"


def test_cache_aside(url):
    programs = glob.glob("/usr/lib/postgresql/*/bin/pg_ctl") or unavailable("no PostgreSQL")
    user = "postgres" if os.getuid() == 0 else None
    with tempfile.TemporaryDirectory() as folder:

        def control(*words):
            subprocess.run([programs[0], "-s", "-D", "data", *words], user=user, cwd=folder, check=True, timeout=60)

        if user:
            shutil.chown(folder, user)
        control("init", "-o", "-N -A trust -U postgres")
        control("start", "-l", "log", "-o", f"-F -h '' -k {folder}")
        try:
            output = example("cache_aside.py", RINGLANE_URL=url, DATABASE_URL=f"host={folder} user=postgres")
        finally:
            control("stop", "-m", "immediate")
    assert output == "{'name': 'Ada'} {'name': 'Ada'} None None\n{'name': 'Grace'} queries: 3\n"


@pytest.mark.parametrize("created", ["before", "after"])
def test_gevent(url: str, created: str) -> None:
    if not importlib.util.find_spec("gevent"):
        unavailable("no gevent")
    command = [sys.executable, Path(__file__).with_name("under_gevent.py"), url, created]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    # The hub only prints the exceptions of its callbacks.
    assert done.returncode == 0 and "Traceback" not in done.stderr, done.stderr


def test_django_counters_and_failed_keys(url):
    from ringlane.django import RinglaneCache

    cache = RinglaneCache(url, {})
    assert cache.set_many({"n": 3, "huge": b"x" * 2_000_000, "negative": -5}) == ["huge"]
    assert (cache.incr("n", -1), cache.decr("n", 9), cache.decr("n", -4), cache.get("n")) == (2, 0, 4, 4)
    assert cache.incr("negative") == -4
    pytest.raises(ValueError, cache.decr, "huge")


def test_django_deletes_only_the_keys_of_its_prefix(url):
    from ringlane.django import RinglaneCache

    def cache(prefix, **options):
        return RinglaneCache(url, {"KEY_PREFIX": prefix, "OPTIONS": {"near_cache": True, **options}})

    own, others = cache("a*", shared=True), [cache(prefix) for prefix in ("", "ab", "a*:b")]
    for each in [own, *others]:
        each.set_many({f"user:{number}": 1 for number in range(1500)} | {"page": 2})
    own.set("user:1", 3, version=2)
    assert own.get("user:1") == 1
    assert (own.delete_pattern("user:*"), own.delete_pattern("user:*")) == (1500, 0)
    assert (own.get("user:1"), own.get("page"), own.get("user:1", version=2)) == (None, 2, 3)
    own.clear()
    assert (own.get("page"), own.get("user:1", version=2)) == (None, None)
    assert [other.get_many(["user:1", "page"]) for other in others] == [{"user:1": 1, "page": 2}] * 3
    others[1].clear()
    assert others[0].get("page") is None, "without the option, the database is flushed"
    hashing = RinglaneCache(url, {"KEY_FUNCTION": lambda key, prefix, version: str(hash(key))})
    pytest.raises(ValueError, hashing.delete_pattern, "*")


def test_django_takes_a_list_of_nodes(url: str) -> None:
    from ringlane.django import RinglaneCache, _url

    assert _url(["ringlane://u:p@a:1/2?retries=0", "ringlane://u:p@b/2?retries=0"]) == "ringlane://u:p@a:1,b/2?retries=0"
    assert (_url(["a:1", "[::1]:2"]), _url(["ringlane:///run/a.sock"])) == ("a:1,[::1]:2", "ringlane:///run/a.sock")
    for location in ([], ["ringlane://a/1", "ringlane://b/2"]):
        pytest.raises(ValueError, RinglaneCache, location, {})
    assert RinglaneCache([url], {}).add("listed", 1)


def test_django_passes_lease_and_wait_to_its_loads(url):
    from ringlane.django import RinglaneCache

    # Other options give it a client of its own, as in another process.
    other = RinglaneCache(url, {"OPTIONS": {"lease": 600, "wait": 0.1, "retries": 1}})
    begun = time.monotonic()
    assert RinglaneCache(url, {}).get_or_set("slow", lambda: other.get_or_set("slow", lambda: "own")) == "own"
    assert time.monotonic() - begun < 15, "the default is to wait for 20 s"


def test_mypy_accepts_text_only_where_it_can_be_stored(tmp_path: Path) -> None:
    source = """
import ringlane
plain = ringlane.Client("localhost")
plain.set("k", "text"), plain.set_many({"k": "text"}), plain.pipeline().add("k", "text").cas("k", b"bytes", 1)
def store(numbers: ringlane.Client[int]) -> None:
    numbers.set("k", "text")  # type: ignore[arg-type]
"""
    command = [sys.executable, "-m", "mypy", "--warn-unused-ignores", "-c", source]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stdout


def test_django(url, tmp_path):
    tests = Path(os.environ.get("DJANGO_SOURCE") or unavailable("no DJANGO_SOURCE")) / "tests"
    (tmp_path / "ringlane_suite.py").write_text(SUITE.format(url=url))
    # The label `cache.tests...` installs the models that the tests use.
    labels = ["ringlane_suite", "cache.tests.DummyCacheTests.test_simple"]
    environment = os.environ | {"PYTHONPATH": f"{tmp_path}:{tests.parent}"}
    command = [sys.executable, "runtests.py", "--parallel=1", *labels]
    subprocess.run(command, cwd=tests, env=environment, check=True, timeout=200)
