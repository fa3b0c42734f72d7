"""Allows 10 requests in the minute after a user's first one. Needs RINGLANE_URL."""

import asyncio
import os
import uuid

import ringlane


async def is_allowed(cache: ringlane.AsyncClient[bytes], user: str) -> bool:
    return await cache.incr(f"rate:{user}", ttl=60) <= 10


async def main() -> None:
    async with ringlane.AsyncClient(os.environ["RINGLANE_URL"]) as cache:
        user = uuid.uuid4().hex
        results = await asyncio.gather(*(is_allowed(cache, user) for _ in range(25)))
        print(f"allowed {sum(results)} of {len(results)}")


asyncio.run(main())
