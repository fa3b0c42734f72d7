"""The locks of redis-py and django-redis, Redlock and Flask-Limiter, in databases that are not pinned."""

from concurrent.futures import ThreadPoolExecutor

from harness import binary_from_arguments, require
from jobs import PATIENCE, sites

redis, django_conf, pottery, flask, flask_limiter = require("redis", "django.conf", "pottery", "flask", "flask_limiter")
THREADS, ROUNDS, ALLOWED = 3, 10, 17


def in_threads(work):
    with ThreadPoolExecutor(THREADS) as pool:
        return list(pool.map(work, range(THREADS)))


def excludes(site, lock_of):
    """Threads count by reading and writing, which loses counts unless the lock keeps them apart."""

    def count(number):
        client, lock = redis.Redis.from_url(site.patient_url(number, 0)), lock_of(number)
        for _ in range(ROUNDS):
            with lock:
                client.set("count", int(client.get("count") or 0) + 1)

    in_threads(count)
    assert int(redis.Redis.from_url(site.patient_url(0, 0)).getdel("count")) == THREADS * ROUNDS


def locks(site):
    def plain(number):
        client = redis.Redis.from_url(site.patient_url(number, 0))
        return client.lock("plain", timeout=PATIENCE, sleep=0.005)

    def of_django(number):
        cache = django_redis.RedisCache(site.patient_url(number, 0), {})
        return cache.lock("django", timeout=PATIENCE, sleep=0.005)

    def redlock(_):
        masters = {redis.Redis.from_url(site.patient_url(number, 2 + number)) for number in range(3)}
        return pottery.Redlock(key="redlock", masters=masters, auto_release_time=30)

    for lock_of in [plain, of_django, redlock]:
        excludes(site, lock_of)
    mine, other = plain(0), plain(1)
    assert mine.acquire() and not other.acquire(blocking=False)
    assert mine.extend(PATIENCE) and mine.reacquire() and mine.owned() and not other.owned()


def limits(site, strategy):
    def application(number):
        app = flask.Flask("limited")
        settings = {"storage_uri": site.patient_url(number, 0), "strategy": strategy, "key_prefix": strategy}
        app.limiter = flask_limiter.Limiter(lambda: "client", app=app, default_limits=[f"{ALLOWED}/day"], **settings)
        app.add_url_rule("/", "index", lambda: "welcome")
        return app

    apps = [application(number) for number in range(THREADS)]
    codes = in_threads(lambda number: [apps[number].test_client().get("/").status_code for _ in range(ROUNDS)])
    assert sorted(sum(codes, [])) == ALLOWED * [200] + (THREADS * ROUNDS - ALLOWED) * [429], (strategy, codes)


django_conf.settings.configure()
(django_redis,) = require("django_redis.cache")
for site in sites(binary_from_arguments()):
    locks(site)
    for strategy in ["fixed-window", "moving-window", "sliding-window-counter"]:
        limits(site, strategy)
    print(f"locks and rate limits hold on {site.name}", flush=True)
