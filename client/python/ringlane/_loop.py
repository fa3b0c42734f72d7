"""Connects the native state machine to asyncio. Each event loop gets its own connections."""

import asyncio
import contextlib
import inspect
from asyncio import AbstractEventLoop, Future, get_running_loop
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from ._native import Command, Multiplexer, Settings
from ._types import Key, Seconds, Serializer
from .errors import ClosedError


class Driver:
    """Watches the sockets and the alarm of one loop, and writes once per iteration."""

    def __init__(self, loop: AbstractEventLoop, core: Multiplexer, has_names: bool) -> None:
        self.loop, self.core, self.has_names = loop, core, has_names
        self.is_scheduled = False
        self.timer: asyncio.TimerHandle | None = None

    def schedule(self) -> None:
        if not self.is_scheduled and not self.loop.is_closed():
            self.is_scheduled = True
            self.loop.call_soon(self.flush)

    def flush(self) -> None:
        self.is_scheduled = False
        self.advance(True)

    def handle(self, event: Callable[..., None], *arguments: int) -> None:
        event(*arguments)
        self.advance(False)

    def tick(self) -> None:
        self.handle(self.core.tick)
        # Loops may run a timer early.
        self.set_timer()

    def set_timer(self) -> None:
        if self.timer is not None:
            self.timer.cancel()
        delay = self.core.alarm()
        self.timer = None if delay is None else self.loop.call_later(delay, self.tick)

    def advance(self, flushes: bool) -> None:
        loop, core = self.loop, self.core
        woken, actions = core.advance(flushes)
        for future in woken:
            if not future.done():
                future.set_result(None)
        for action, socket in actions:
            if action == "open":
                loop.add_reader(socket, self.handle, core.read, socket)
            elif action == "block":
                loop.add_writer(socket, self.handle, core.write, socket)
            elif action == "unblock":
                loop.remove_writer(socket)
            elif action == "close":
                loop.remove_reader(socket)
                loop.remove_writer(socket)
            elif action == "alarm":
                self.set_timer()
            elif action == "flush":
                self.schedule()
            elif action == "resolve" and self.has_names:
                loop.run_in_executor(None, core.resolve)
        if actions:
            core.release()

    def cancel(self, call: int) -> None:
        self.core.cancel(call)
        self.schedule()

    def close(self) -> None:
        self.handle(self.core.close)


class Drivers:
    """The drivers of one client, by their loops."""

    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self.running: dict[AbstractEventLoop, Driver] = {}
        self.starting: dict[AbstractEventLoop, Future[Multiplexer]] = {}
        self.is_closed = False

    async def current(self) -> Driver:
        loop, core, has_names = get_running_loop(), None, self.settings.has_names()
        if has_names and loop not in self.running and not self.is_closed:
            # Names are looked up in the loop's executor, as asyncio does.
            if loop not in self.starting:
                self.starting[loop] = loop.run_in_executor(None, Multiplexer, self.settings)
                self.starting[loop].add_done_callback(lambda _: self.starting.pop(loop, None))
            core = await asyncio.shield(self.starting[loop])
        if self.is_closed:
            raise ClosedError("the client is closed")
        if loop not in self.running:
            for other in list(self.running):
                if other.is_closed() and (ended := self.running.pop(other, None)):
                    ended.core.abandon()
            self.running[loop] = Driver(loop, core or Multiplexer(self.settings), has_names)
        return self.running[loop]

    async def execute(self, command: Command) -> Any:
        driver = self.running.get(get_running_loop()) or await self.current()
        future = driver.loop.create_future()
        call = driver.core.submit(command, future)
        try:
            if not driver.is_scheduled:
                driver.schedule()
            await future
        except BaseException:
            driver.cancel(call)
            raise
        return driver.core.take(call, command)

    async def execute_many(self, commands: list[Command], raises: bool) -> list[Any]:
        driver = await self.current()
        if not commands:
            return []
        future = driver.loop.create_future()
        call = driver.core.submit_many(commands, future)
        try:
            driver.schedule()
            await future
        except BaseException:
            driver.cancel(call)
            raise
        return driver.core.take_many(call, commands, raises)

    async def load(
        self,
        keys: Sequence[Key],
        loader: Callable[[list[int]], Any],
        ttl: Seconds,
        options: Mapping[str, object],
        serializer: Serializer[Any] | None,
    ) -> list[Any]:
        driver = await self.current()
        future = driver.loop.create_future()
        call = driver.core.load(keys, ttl, options, future)
        try:
            while True:
                driver.schedule()
                await future
                if not (positions := driver.core.missing(call)):
                    break
                try:
                    values = await loader(positions)
                except Exception as error:  # noqa: BLE001 (the callers get it)
                    values = error
                future = driver.loop.create_future()
                driver.core.loaded(call, values, serializer, future)
        except BaseException:
            driver.cancel(call)
            raise
        return driver.core.take_loaded(call, serializer)

    def reset(self) -> None:
        """Drops what a child has inherited. It must not touch the selector, which it shares with its parent."""
        inherited, self.running, self.starting = self.running, {}, {}
        for driver in inherited.values():
            driver.core.abandon()

    def close(self) -> None:
        self.is_closed = True
        while self.running:
            loop, driver = self.running.popitem()
            with contextlib.suppress(RuntimeError):
                loop.call_soon_threadsafe(driver.close)

    __del__ = close


async def resolved(result: Any) -> Any:
    """The result of a loader, which may be asynchronous."""
    return await result if inspect.isawaitable(result) else result
