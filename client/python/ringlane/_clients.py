"""The blocking client, the asyncio client and their pipelines."""

import asyncio
import copy
import os
import weakref
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping
from typing import Any, Self, TypeVar, Unpack, overload

from ._commands import Commands
from ._gevent import Hubs, is_patched
from ._loop import Drivers, resolved
from ._native import Command, Pool, Settings, prepare
from ._types import (
    Config,
    Counters,
    Item,
    Key,
    LoadOptions,
    Node,
    Options,
    ReadOptions,
    Seconds,
    Serializer,
    StoreOptions,
    V,
)

K = TypeVar("K", bound=Key)
T = TypeVar("T")
Later = Coroutine[Any, Any, T]

_drivers: weakref.WeakSet[Pool | Hubs | Drivers] = weakref.WeakSet()


def _reset_drivers() -> None:
    for driver in list(_drivers):
        driver.reset()


os.register_at_fork(after_in_child=_reset_drivers)


def _listed(keys: Iterable[K]) -> list[K]:
    if isinstance(keys, str | bytes):
        raise TypeError("expected several keys, not one")
    return list(keys)


class _Pipeline(Commands[V, T, T, T, T, T, T, T, T, T]):
    def __init__(self, run: Callable[[list[Command], bool], Any], serializer: Serializer[V] | None) -> None:
        self._run, self._serializer = run, serializer
        self._commands: list[Command] = []

    def _execute(self, command: Command) -> Self:
        self._commands.append(command)
        return self

    def _send(self, raises: bool) -> Any:
        commands, self._commands = self._commands, []
        return self._run(commands, raises)


class Pipeline(_Pipeline[V, "Pipeline[V]"]):
    """Commands that are sent together. They are not atomic; those on one key execute in order."""

    def execute(self, *, raise_on_error: bool = True) -> list[Any]:
        """Returns the results in order. Without `raise_on_error`, exceptions are among them."""
        return list(self._send(raise_on_error))


class AsyncPipeline(_Pipeline[V, "AsyncPipeline[V]"]):
    """The `Pipeline` of an `AsyncClient`."""

    async def execute(self, *, raise_on_error: bool = True) -> list[Any]:
        """Returns the results in order. Without `raise_on_error`, exceptions are among them."""
        return list(await self._send(raise_on_error))


class Client(Commands[V, V | None, Item[V] | None, bool, None, bool | None, int, float | None, dict[str, str], Any]):
    """A client for threads, with a pool of connections, or for gevent's greenlets. It connects on first use."""

    @overload
    def __init__(self: "Client[bytes]", url: str, **config: Unpack[Config]) -> None: ...
    @overload
    def __init__(self, url: str, *, serializer: Serializer[V], **config: Unpack[Config]) -> None: ...
    def __init__(self, url: str, *, serializer: Serializer[V] | None = None, **config: Unpack[Config]) -> None:
        self._settings, self._serializer = Settings(url, config), serializer
        self._views: weakref.WeakSet[Client[Any]] = weakref.WeakSet([self])
        self._use(Hubs(self._settings) if is_patched() else Pool(self._settings))

    def _use(self, driver: Pool | Hubs) -> None:
        self._driver, self._execute = driver, driver.execute
        _drivers.add(driver)

    def _driver_for_load(self) -> Pool | Hubs:
        """Moves to gevent if that was set up after this client, as under `gunicorn --preload`."""
        if is_patched() and isinstance(self._driver, Pool):
            self._driver.counters()  # Raises if the client is closed.
            driver = Hubs(self._settings)
            for view in [self, *self._views]:
                view._use(driver)
        return self._driver

    def with_serializer(self, serializer: Serializer[T]) -> "Client[T]":
        """Returns a client for other values, which shares this one's connections."""
        view: Client[Any] = copy.copy(self)
        self._views.add(view)
        view._serializer = serializer
        return view

    def pipeline(self) -> Pipeline[V]:
        """Begins a pipeline."""
        return Pipeline(self._driver.execute_many, self._serializer)

    def get_many(self, keys: Iterable[K], **options: Unpack[ReadOptions]) -> dict[K, V]:
        """Returns the values of the keys that exist. A key of another type is a miss."""
        names = _listed(keys)
        commands = [prepare("find", key, None, options, self._serializer) for key in names]
        results = self._driver.execute_many(commands, True)
        return {key: found[0] for key, found in zip(names, results) if found}

    @overload
    def set_many(self, items: Mapping[K, V], **options: Unpack[StoreOptions]) -> None: ...
    @overload
    def set_many(
        self: "Client[bytes]", items: Mapping[K, bytes | str], **options: Unpack[StoreOptions]
    ) -> None: ...
    def set_many(self, items: Mapping[K, V | bytes | str], **options: Unpack[StoreOptions]) -> None:
        """Stores many values. After an error, some of them may be stored."""
        commands = [prepare("set", key, value, options, self._serializer) for key, value in items.items()]
        self._driver.execute_many(commands, True)

    def delete_many(self, keys: Iterable[Key], **options: Unpack[Options]) -> int:
        """Deletes many items, and returns how many existed."""
        commands = [prepare("delete", key, None, options, None) for key in _listed(keys)]
        return int(sum(self._driver.execute_many(commands, True)))

    def get_or_load(
        self, key: Key, loader: Callable[[], V | None], ttl: Seconds, **options: Unpack[LoadOptions]
    ) -> V | None:
        """Returns a cached value, or loads it once for all callers in all processes. None is an absence."""

        def load(_: list[int]) -> list[Any]:
            return [loader()]

        values: list[V | None] = self._driver_for_load().load([key], load, ttl, options, self._serializer)
        return values[0]

    def get_or_load_many(
        self,
        keys: Iterable[K],
        loader: Callable[[list[K]], Mapping[K, V]],
        ttl: Seconds,
        **options: Unpack[LoadOptions],
    ) -> dict[K, V]:
        """Like `get_or_load`. The loader gets the missing keys, and returns the items that it finds."""
        names = list(dict.fromkeys(_listed(keys)))

        def load(positions: list[int]) -> list[Any]:
            found = loader([names[at] for at in positions])
            return [found.get(names[at]) for at in positions]

        values = self._driver_for_load().load(names, load, ttl, options, self._serializer)
        return {key: value for key, value in zip(names, values) if value is not None}

    def counters(self) -> Counters:
        """Returns the client's statistics."""
        return self._driver.counters()

    def nodes(self) -> list[Node]:
        """Returns the nodes that the client knows."""
        return self._driver.nodes()

    def close(self) -> None:
        """Closes the connections. Later calls raise ClosedError."""
        self._driver.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class AsyncClient(
    Commands[
        V, Later[V | None], Later[Item[V] | None], Later[bool], Later[None], Later[bool | None],
        Later[int], Later[float | None], Later[dict[str, str]], Later[Any],
    ]
):
    """A client for asyncio. Cancelling a call is safe, although a request that was sent may still execute."""

    @overload
    def __init__(self: "AsyncClient[bytes]", url: str, **config: Unpack[Config]) -> None: ...
    @overload
    def __init__(self, url: str, *, serializer: Serializer[V], **config: Unpack[Config]) -> None: ...
    def __init__(self, url: str, *, serializer: Serializer[V] | None = None, **config: Unpack[Config]) -> None:
        self._driver = Drivers(Settings(url, config))
        self._execute, self._serializer = self._driver.execute, serializer
        _drivers.add(self._driver)

    def with_serializer(self, serializer: Serializer[T]) -> "AsyncClient[T]":
        """Returns a client for other values, which shares this one's connections."""
        view: AsyncClient[Any] = copy.copy(self)
        view._serializer = serializer
        return view

    def pipeline(self) -> AsyncPipeline[V]:
        """Begins a pipeline."""
        return AsyncPipeline(self._driver.execute_many, self._serializer)

    async def get_many(self, keys: Iterable[K], **options: Unpack[ReadOptions]) -> dict[K, V]:
        """Returns the values of the keys that exist. A key of another type is a miss."""
        names = _listed(keys)
        commands = [prepare("find", key, None, options, self._serializer) for key in names]
        results = await self._driver.execute_many(commands, True)
        return {key: found[0] for key, found in zip(names, results) if found}

    @overload
    async def set_many(self, items: Mapping[K, V], **options: Unpack[StoreOptions]) -> None: ...
    @overload
    async def set_many(
        self: "AsyncClient[bytes]", items: Mapping[K, bytes | str], **options: Unpack[StoreOptions]
    ) -> None: ...
    async def set_many(self, items: Mapping[K, V | bytes | str], **options: Unpack[StoreOptions]) -> None:
        """Stores many values. After an error, some of them may be stored."""
        commands = [prepare("set", key, value, options, self._serializer) for key, value in items.items()]
        await self._driver.execute_many(commands, True)

    async def delete_many(self, keys: Iterable[Key], **options: Unpack[Options]) -> int:
        """Deletes many items, and returns how many existed."""
        commands = [prepare("delete", key, None, options, None) for key in _listed(keys)]
        return int(sum(await self._driver.execute_many(commands, True)))

    async def get_or_load(
        self, key: Key, loader: Callable[[], Awaitable[V | None] | V | None], ttl: Seconds, **options: Unpack[LoadOptions]
    ) -> V | None:
        """Returns a cached value, or loads it once for all callers in all processes. None is an absence."""

        async def load(_: list[int]) -> list[Any]:
            return [await resolved(loader())]

        values: list[V | None] = await self._driver.load([key], load, ttl, options, self._serializer)
        return values[0]

    async def get_or_load_many(
        self,
        keys: Iterable[K],
        loader: Callable[[list[K]], Awaitable[Mapping[K, V]] | Mapping[K, V]],
        ttl: Seconds,
        **options: Unpack[LoadOptions],
    ) -> dict[K, V]:
        """Like `get_or_load`. The loader gets the missing keys, and returns the items that it finds."""
        names = list(dict.fromkeys(_listed(keys)))

        async def load(positions: list[int]) -> list[Any]:
            found = await resolved(loader([names[at] for at in positions]))
            return [found.get(names[at]) for at in positions]

        values = await self._driver.load(names, load, ttl, options, self._serializer)
        return {key: value for key, value in zip(names, values) if value is not None}

    async def counters(self) -> Counters:
        """Returns the client's statistics."""
        return (await self._driver.current()).core.counters()

    async def nodes(self) -> list[Node]:
        """Returns the nodes that the client knows."""
        return (await self._driver.current()).core.nodes()

    async def close(self) -> None:
        """Closes the connections. Running and later calls raise ClosedError."""
        self._driver.close()
        await asyncio.sleep(0)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
