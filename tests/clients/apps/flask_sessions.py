"""Flask-Session with a browser that moves between servers, and cachelib's bulk operations."""

from cachelib import RedisCache
from common import URLS, equal
from flask import Flask, session
from flask_session import Session
from redis import Redis

clients = [Redis.from_url(url) for url in URLS]


def application(client: Redis) -> Flask:
    app = Flask(__name__)
    app.config.update(SESSION_TYPE="redis", SESSION_REDIS=client, PERMANENT_SESSION_LIFETIME=600)
    Session(app)

    @app.get("/visit")
    def visit() -> str:
        session["visits"] = session.get("visits", 0) + 1
        return str(session["visits"])

    @app.get("/logout")
    def logout() -> str:
        session.clear()
        return ""

    return app


servers = [application(client).test_client(use_cookies=False) for client in clients]
cookie = {"Cookie": servers[0].get("/visit").headers["Set-Cookie"].partition(";")[0]}
for visits in range(2, 30):
    equal(servers[visits % 3].get("/visit", headers=cookie).text, str(visits))
(key,) = clients[1].keys("session:*")
assert 500 < clients[2].ttl(key) <= 600

writer, reader = (RedisCache(client, key_prefix="page:") for client in clients[:2])
pages = {str(number): f"{number:500}" for number in range(5000)}
equal(len(writer.set_many(pages)), len(pages))
equal(reader.get_dict(*pages), pages)
equal((reader.add("0", "other"), reader.inc("hits", 5), writer.dec("hits")), (False, 5, 4))
# KEYS, then one DEL of all that it returns.
assert writer.clear()
equal(clients[2].keys(), [key])

servers[1].get("/logout", headers=cookie)
equal(clients[2].exists(key), 0)
