"""Cache-aside on PostgreSQL. Needs psycopg, DATABASE_URL and RINGLANE_URL."""

import os
from typing import Any

import psycopg
import ringlane

cache = ringlane.Client(os.environ["RINGLANE_URL"], serializer=ringlane.JSON)
with cache, psycopg.connect(os.environ["DATABASE_URL"], autocommit=True) as database:
    database.execute("CREATE TEMPORARY TABLE users (id int PRIMARY KEY, name text)")
    database.execute("INSERT INTO users VALUES (7, 'Ada')")

    def user(number: int) -> Any:
        def query() -> Any:
            row = database.execute("SELECT name FROM users WHERE id = %s", [number]).fetchone()
            return row and {"name": row[0]}

        return cache.get_or_load(f"example:user:{number}", query, ttl=3600, absent_ttl=30, jitter=0.1)

    cache.delete_many(["example:user:7", "example:user:8"])
    print(user(7), user(7), user(8), user(8))
    # The deletion follows the commit, and wins over a load that has read the old row.
    database.execute("UPDATE users SET name = 'Grace' WHERE id = 7")
    cache.delete("example:user:7")
    print(user(7), "queries:", cache.counters().loads)
