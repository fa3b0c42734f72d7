"""A sorted set of a million players, or as many as a second argument says, beside a sorted list of Python."""

import bisect
import random
import sys

from harness import binary_from_arguments, require
from jobs import sites

(redis,) = require("redis")
PLAYERS = int(sys.argv[2]) if len(sys.argv) > 2 else 1_000_000
AT_ONCE = 1000


def try_site(site):
    chance = random.Random(7)
    urls = [site.patient_url(number, 0) for number in range(3)]
    clients = [redis.Redis.from_url(url, decode_responses=True, protocol=2) for url in urls]
    # Many have the same score, and are ranked by their names.
    scores = {f"player:{number}": chance.randrange(PLAYERS // 4) for number in range(PLAYERS)}
    names = list(scores)
    for first in range(0, PLAYERS, AT_ONCE):
        some = {name: scores[name] for name in names[first : first + AT_ONCE]}
        assert clients[0].zadd("board", some) == len(some)
    for turn, name in enumerate(chance.choices(names, k=300)):
        points = chance.randrange(PLAYERS // 8)
        scores[name] += points
        assert clients[turn % 3].zincrby("board", points, name) == scores[name]

    ranking = sorted((score, name) for name, score in scores.items())
    assert [client.zcard("board") for client in clients] == 3 * [PLAYERS]
    best = [(name, score) for score, name in ranking[:-11:-1]]
    assert clients[1].zrevrange("board", 0, 9, withscores=True) == best
    for turn, rank in enumerate(chance.choices(range(PLAYERS), k=300)):
        client, (score, name) = clients[turn % 3], ranking[rank]
        assert (client.zrank("board", name), client.zrevrank("board", name)) == (rank, PLAYERS - 1 - rank)
        assert client.zrange("board", rank, rank + 4) == [name for _, name in ranking[rank : rank + 5]]
        assert client.zcount("board", score, "+inf") == PLAYERS - bisect.bisect_left(ranking, (score, ""))


for site in sites(binary_from_arguments(), memory_mib=512):
    try_site(site)
    print(f"{PLAYERS} players have their ranks on {site.name}", flush=True)
