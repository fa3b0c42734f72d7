"""django-redis and Flask-Caching, with the settings of their manuals; they and Django's own backend outlive a kill."""

from everyday import kill_and_start, scenes
from harness import binary_from_arguments, require
from nodes import setups

django_conf, flask, flask_caching = require("django.conf", "flask", "flask_caching")


def django_redis(cache):
    cache.clear()
    cache.set("a", {"list": [1, 2]}, 5)
    assert cache.get("a") == {"list": [1, 2]} and 0 < cache.ttl("a") <= 5
    assert cache.add("a", 1) is False and cache.get_or_set("b", lambda: 7) == 7 and cache.incr("b") == 8
    cache.set_many({"c1": 1, "c2": 2})
    assert cache.get_many(["c1", "c2", "c3"]) == {"c1": 1, "c2": 2}
    assert sorted(cache.keys("c*")) == sorted(cache.iter_keys("c*")) == ["c1", "c2"]
    assert cache.delete_pattern("c*") == 2 and cache.get("c1") is None
    assert cache.persist("a") and cache.ttl("a") is None and cache.expire("a", timeout=3)


def flask_cache_at(running):
    application = flask.Flask("cached")
    settings = {"CACHE_TYPE": "RedisCache", "CACHE_REDIS_HOST": "127.0.0.1", "CACHE_REDIS_PORT": running.port}
    return application, flask_caching.Cache(application, config={**settings, "CACHE_KEY_PREFIX": "flask:"})


def flask_cache(running):
    application, cache = flask_cache_at(running)
    calls = []

    @cache.memoize(50)
    def double(number):
        calls.append(number)
        return 2 * number

    with application.app_context():
        assert [double(2), double(2), double(3)] == [4, 4, 6] and calls == [2, 3]
        cache.delete_memoized(double)
        assert double(2) == 4 and calls == [2, 3, 2]
        cache.set_many({"a": 1, "b": 2})
        assert cache.get_many("a", "none") == [1, None] and cache.delete("a") and cache.get("a") is None
        assert cache.clear() and cache.get("b") is None


def outlive_a_kill(caches, nodes):
    for number, cache in enumerate(caches):
        cache.set(f"lasting{number}", "yes", 900)
    kill_and_start(nodes)
    for number, cache in enumerate(caches):
        assert cache.get(f"lasting{number}") == ("yes" if len(nodes) > 1 else None), cache


def main():
    binary = binary_from_arguments()
    django_conf.settings.configure()
    django_redis_cache, own_cache = require("django_redis.cache", "django.core.cache.backends.redis")
    for running, name in setups(binary):
        django_redis(django_redis_cache.RedisCache(f"redis://{running.address}/1", {}))
        flask_cache(running)
        print(f"django-redis and Flask-Caching: right answers from {name}", flush=True)
    for nodes, port, _, scene in scenes(["plain"]):
        caches = [module.RedisCache(f"redis://127.0.0.1:{port}", {}) for module in (django_redis_cache, own_cache)]
        outlive_a_kill([*caches, flask_cache_at(nodes[0])[1]], nodes)
        print(f"the caches of Django and Flask, {scene}: go on after a kill", flush=True)


main()
