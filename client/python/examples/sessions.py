"""Sessions that expire after 30 idle minutes. Needs RINGLANE_URL."""

import os
import secrets
from datetime import timedelta

import ringlane

IDLE = timedelta(minutes=30)

with ringlane.Client(os.environ["RINGLANE_URL"], serializer=ringlane.JSON) as cache:
    key = f"session:{secrets.token_urlsafe()}"
    cache.add(key, {"user": "Ada", "cart": []}, ttl=IDLE)
    # A concurrent request changes the version, so the update starts again.
    while item := cache.get_item(key):
        item.value["cart"].append("book")
        if cache.cas(key, item.value, item.version, ttl=IDLE):
            break
    print(cache.get_and_touch(key, IDLE))
    cache.delete(key)
    print("after logout:", cache.get(key))
