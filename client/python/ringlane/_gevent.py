"""Connects the native state machine to gevent. Each hub gets its own connections.

The pool would wait on the thread that all greenlets share. Here they wait in Python, so that no
greenlet is suspended inside a native call either.
"""

import os
import sys
from asyncio import AbstractEventLoop
from collections.abc import Callable, Mapping, Sequence
from importlib import import_module
from typing import Any, Self, cast

from ._loop import Driver
from ._native import Command, Multiplexer, Settings
from ._types import Counters, Key, Node, Seconds, Serializer
from .errors import ClosedError

READ, WRITE = 1, 2


def is_patched() -> bool:
    """Whether the application has made its sockets cooperative."""
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and bool(monkey.is_module_patched("socket"))


class Watcher:
    """A running timer or socket watcher."""

    def __init__(self, watcher: Any, callback: Callable[..., None], *arguments: object, **options: bool) -> None:
        self.watcher = watcher
        watcher.start(callback, *arguments, **options)

    def cancel(self) -> None:
        self.watcher.stop()
        self.watcher.close()


class HubLoop:
    """A hub, with the methods of asyncio's loop that `Driver` uses."""

    def __init__(self, hub: Any, core: Multiplexer, has_names: bool) -> None:
        self.hub, self.core = hub, core
        self.driver = Driver(cast(AbstractEventLoop, self), core, has_names)
        self.watchers: dict[tuple[int, int], Watcher] = {}
        self.awaited: set[Any] = set()
        self.call_count = 0
        self.is_closing = self.is_abandoned = False

    def __enter__(self) -> Self:
        self.call_count += 1
        return self

    def __exit__(self, *_: object) -> None:
        self.call_count -= 1
        if self.is_closing:
            self.close()

    def close(self) -> None:
        """Closes the connections once the running calls have ended."""
        self.is_closing = True
        if self.call_count == 0:
            self.driver.close()

    def is_closed(self) -> bool:
        return self.is_abandoned or self.hub.loop is None or bool(self.hub.dead)

    def call_soon(self, callback: Callable[[], None]) -> None:
        self.hub.loop.run_callback(callback)

    def call_later(self, delay: float, callback: Callable[[], None]) -> Watcher:
        return Watcher(self.hub.loop.timer(delay), callback, update=True)

    def run_in_executor(self, _: None, function: Callable[[], None]) -> None:
        self.hub.threadpool.apply_async(function)

    def add_reader(self, socket: int, callback: Callable[..., None], *arguments: object) -> None:
        # An idle connection must not keep the hub alive.
        self.watchers[socket, READ] = Watcher(self.hub.loop.io(socket, READ, ref=False), callback, *arguments)

    def add_writer(self, socket: int, callback: Callable[..., None], *arguments: object) -> None:
        self.watchers[socket, WRITE] = Watcher(self.hub.loop.io(socket, WRITE), callback, *arguments)

    def remove_reader(self, socket: int) -> None:
        if watcher := self.watchers.pop((socket, READ), None):
            watcher.cancel()

    def remove_writer(self, socket: int) -> None:
        if watcher := self.watchers.pop((socket, WRITE), None):
            watcher.cancel()

    def wait(self, call: int, future: Any) -> None:
        """Runs other greenlets until the call needs its caller. An exception cancels the call."""
        if self.is_abandoned:
            raise ClosedError("the call belongs to the parent process")
        self.awaited.add(future)
        try:
            self.driver.schedule()
            future.get()
        except BaseException:
            self.driver.cancel(call)
            raise
        finally:
            self.awaited.discard(future)

    def abandon(self) -> None:
        """Drops the sockets and fails the calls that a child has inherited."""
        self.is_abandoned = True
        while self.watchers:
            self.watchers.popitem()[1].cancel()
        if self.driver.timer is not None:
            self.driver.timer.cancel()
        self.core.abandon()
        for future in self.awaited:
            future.set_exception(ClosedError("the call belongs to the parent process"))


class Hubs:
    """Stands in for the `Pool` of one client."""

    def __init__(self, settings: Settings) -> None:
        self.settings, self.process = settings, os.getpid()
        self.running: dict[Any, HubLoop] = {}
        self.is_closed = False
        self.get_hub, self.create_future = import_module("gevent").get_hub, import_module("gevent.event").AsyncResult

    def current(self) -> HubLoop:
        # Servers that fork in C do not run Python's hooks.
        if self.process != os.getpid():
            self.reset()
        hub = self.get_hub()
        if hub not in self.running and not self.is_closed:
            for other, loop in list(self.running.items()):
                if loop.is_closed():
                    self.running.pop(other, None)
                    loop.core.abandon()
            self.running[hub] = HubLoop(hub, Multiplexer(self.settings), self.settings.has_names())
        if self.is_closed:
            raise ClosedError("the client is closed")
        return self.running[hub]

    def execute(self, command: Command) -> Any:
        with self.current() as loop:
            future = self.create_future()
            call = loop.core.submit(command, future)
            loop.wait(call, future)
            return loop.core.take(call, command)

    def execute_many(self, commands: list[Command], raises: bool) -> list[Any]:
        with self.current() as loop:
            future = self.create_future()
            if not commands:
                return []
            call = loop.core.submit_many(commands, future)
            loop.wait(call, future)
            return loop.core.take_many(call, commands, raises)

    def load(
        self,
        keys: Sequence[Key],
        loader: Callable[[list[int]], list[Any]],
        ttl: Seconds,
        options: Mapping[str, object],
        serializer: Serializer[Any] | None,
    ) -> list[Any]:
        with self.current() as loop:
            future = self.create_future()
            call = loop.core.load(keys, ttl, options, future)
            loop.wait(call, future)
            while positions := loop.core.missing(call):
                values: list[Any] | Exception
                try:
                    values = loader(positions)
                except Exception as error:  # noqa: BLE001 (the callers get it)
                    values = error
                except BaseException:
                    loop.driver.cancel(call)
                    raise
                future = self.create_future()
                loop.core.loaded(call, values, serializer, future)
                loop.wait(call, future)
            return loop.core.take_loaded(call, serializer)

    def counters(self) -> Counters:
        return self.current().core.counters()

    def nodes(self) -> list[Node]:
        return self.current().core.nodes()

    def reset(self) -> None:
        """Drops what a child has inherited, once its hub no longer shares a selector with the parent."""
        inherited, self.running, self.process = self.running, {}, os.getpid()
        for loop in inherited.values():
            if not loop.is_closed():
                loop.call_soon(loop.abandon)

    def close(self) -> None:
        self.is_closed = True
        while self.running:
            hub, loop = self.running.popitem()
            if not loop.is_closed():
                hub.loop.run_callback_threadsafe(loop.close)

    __del__ = close
