"""A cache backend for Django. Integers are stored as decimal text, and other values are pickled."""

import math
import pickle
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, cast

from asgiref.sync import sync_to_async
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache  # type: ignore[import-untyped]

from ._clients import Client
from .errors import (
    ConflictError,
    NotNumericError,
    OutOfMemoryError,
    TooLargeError,
    TransientError,
)

# Django creates a backend for each thread and task. All of them share one pool.
_clients: dict[str, Client[bytes]] = {}
# Placeholders that show where KEY_FUNCTION puts a key and a version.
_ANY_KEY = "\0"
_ANY_VERSION = "\1"


def _dumps(value: Any) -> bytes:
    if type(value) is int and abs(value) < 2**63:
        return b"%d" % value
    return pickle.dumps(value, pickle.HIGHEST_PROTOCOL)


def _loads(data: bytes) -> Any:
    return pickle.loads(data) if data.startswith(pickle.PROTO) else int(data)


def _url(location: str | Sequence[str]) -> str:
    """Joins the URLs of several nodes, which may differ only in their hosts and ports."""
    if isinstance(location, str):
        return location
    parts = [re.split(r"^((?:\w+://)?(?:[^/?]*@)?)([^/?]*)", url)[1:] for url in location]
    if len({(start, end) for start, _, end in parts}) != 1:
        raise ValueError("LOCATION needs at least one URL, and its URLs may differ only in host and port")
    start, _, end = parts[0]
    return start + ",".join(host for _, host, _ in parts) + end


def _escaped(text: str) -> str:
    """The glob pattern that matches only `text`."""
    return re.sub(r"[\\*?\[\]]", r"\\\g<0>", text)


def _in_thread(name: str) -> Callable[..., Any]:
    async def method(self: Any, *arguments: Any, **options: Any) -> Any:
        return await sync_to_async(getattr(self, name))(*arguments, **options)

    return method


class RinglaneCache(BaseCache):  # type: ignore[misc]
    """LOCATION is the client's URL or a list of nodes.

    OPTIONS are the client's keywords, `lease`, `wait` and `shared`.
    """

    def __init__(self, location: str | Sequence[str], params: dict[str, Any]) -> None:
        super().__init__(params)
        location = _url(location)
        options = params.get("OPTIONS", {}).items()
        config = {name: value for name, value in options if name not in ("MAX_ENTRIES", "CULL_FREQUENCY")}
        self._loading = {name: config.pop(name) for name in ("lease", "wait") if name in config}
        self._is_shared = config.pop("shared", False)
        identity = repr((location, config))
        self.client = _clients.get(identity) or _clients.setdefault(identity, Client(location, **config))

    def _ttl(self, timeout: Any) -> float:
        seconds = self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout
        return math.inf if seconds is None else float(seconds)

    def get(self, key: Any, default: Any = None, version: int | None = None) -> Any:
        data = self.client.get(self.make_and_validate_key(key, version))
        return default if data is None else _loads(data)

    def set(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> None:
        name, ttl = self.make_and_validate_key(key, version), self._ttl(timeout)
        if ttl > 0:
            self.client.set(name, _dumps(value), ttl=ttl)
        else:
            self.client.delete(name)

    def add(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        name, ttl = self.make_and_validate_key(key, version), self._ttl(timeout)
        return self.client.add(name, _dumps(value), ttl=ttl) if ttl > 0 else not self.client.exists(name)

    def touch(self, key: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        name, ttl = self.make_and_validate_key(key, version), self._ttl(timeout)
        return self.client.touch(name, ttl) if ttl > 0 else self.client.delete(name)

    def delete(self, key: Any, version: int | None = None) -> bool:
        return self.client.delete(self.make_and_validate_key(key, version))

    def has_key(self, key: Any, version: int | None = None) -> bool:
        return self.client.exists(self.make_and_validate_key(key, version))

    def get_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        names = {self.make_and_validate_key(key, version): key for key in keys}
        return {names[name]: _loads(data) for name, data in self.client.get_many(names).items()}

    def set_many(
        self, data: Mapping[Any, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[Any]:
        """Returns the keys whose values the server has no room for."""
        if (ttl := self._ttl(timeout)) <= 0:
            self.delete_many(data, version)
            return []
        pipeline, failed = self.client.pipeline(), []
        for key, value in data.items():
            pipeline.set(self.make_and_validate_key(key, version), _dumps(value), ttl=ttl)
        for key, result in zip(data, pipeline.execute(raise_on_error=False)):
            if isinstance(result, TooLargeError | OutOfMemoryError):
                failed.append(key)
            elif isinstance(result, Exception):
                raise result
        return failed

    def delete_many(self, keys: Iterable[Any], version: int | None = None) -> None:
        self.client.delete_many([self.make_and_validate_key(key, version) for key in keys])

    def incr(self, key: Any, delta: Any = 1, version: int | None = None) -> Any:
        name = self.make_and_validate_key(key, version)
        if type(delta) is int and abs(delta) < 2**64:
            change = self.client.decr if delta < 0 else self.client.incr
            try:
                return change(name, abs(delta), create=False)
            except (ConflictError, NotNumericError):
                pass
        # The server cannot add to a negative or pickled number.
        while item := self.client.get_item(name, allow_stale=False, consistency="configured"):
            value = _loads(item.value) + delta
            if self.client.cas(name, _dumps(value), item.version, ttl=max(item.ttl, 0.001)):
                return value
        raise ValueError(f"Key '{key}' not found")

    def get_or_set(self, key: Any, default: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> Any:
        """A callable `default` runs once for all callers in all processes."""
        ttl, loaded = self._ttl(timeout), []
        if ttl <= 0 or not callable(default):
            return super().get_or_set(key, default, timeout, version)

        def load() -> bytes:
            loaded.append(default())
            return _dumps(loaded[0])

        data = self.client.get_or_load(self.make_and_validate_key(key, version), load, ttl, **self._loading)
        if not loaded:
            return super().get_or_set(key, default, timeout, version) if data is None else _loads(data)
        try:
            # A value that was written during the load wins.
            return self.get(key, loaded[0], version)
        except TransientError:
            return loaded[0]

    def delete_pattern(self, pattern: str, version: int | None = None) -> int:
        """Deletes the keys of this cache that match a glob pattern, and returns their number."""
        start, end = self._around_keys(version)
        return self._delete_matching(_escaped(start) + pattern + _escaped(end))

    def clear(self) -> None:
        if not self._is_shared:
            self.client.flush()
            return
        start, end = self._around_keys(_ANY_VERSION)
        glob = f"{_escaped(start)}*{_escaped(end)}".replace(_ANY_VERSION, "*")
        # A glob cannot say "digits", and `app:*:*` also matches the keys of the prefix `app:other`.
        own = f"{re.escape(start)}.*{re.escape(end)}".replace(_ANY_VERSION, r"-?\d+")
        self._delete_matching(glob, re.compile(own.encode(), re.DOTALL).fullmatch)

    def _around_keys(self, version: int | str | None) -> tuple[str, str]:
        """What KEY_FUNCTION puts before and after a key."""
        start, found, end = self.make_key(_ANY_KEY, version).partition(_ANY_KEY)
        if not found:
            raise ValueError("KEY_FUNCTION does not keep the key's text, so keys cannot be found by pattern")
        return start, end

    def _delete_matching(self, pattern: str, is_own: Callable[[bytes], object] = bool) -> int:
        cursor, count = b"0", 0
        while True:
            page = self.client.command("SCAN", cursor, "MATCH", pattern, "COUNT", 1000)
            cursor, keys = cast(tuple[bytes, list[bytes]], page)
            # Unlike RM, this also removes the keys from the near cache.
            count += self.client.delete_many([key for key in keys if is_own(key)])
            if cursor == b"0":
                return count

    # The inherited versions of these are not atomic, or send one key at a time.
    aincr = _in_thread("incr")
    aget_or_set = _in_thread("get_or_set")
    aget_many = _in_thread("get_many")
    aset_many = _in_thread("set_many")
    adelete_many = _in_thread("delete_many")
    adelete_pattern = _in_thread("delete_pattern")
