"""The single-key commands, which both clients and their pipelines share."""

from collections.abc import Callable
from typing import Any, Generic, TypeVar, Unpack, overload

from ._native import Command, prepare
from ._types import (
    CounterOptions,
    Key,
    Options,
    ReadOptions,
    Seconds,
    Serializer,
    SetOptions,
    StoreOptions,
    V,
    WriteOptions,
)

# What each kind of command returns: its result, a coroutine, or the pipeline.
Value = TypeVar("Value")
Found = TypeVar("Found")
Flag = TypeVar("Flag")
Nothing = TypeVar("Nothing")
Swapped = TypeVar("Swapped")
Number = TypeVar("Number")
Time = TypeVar("Time")
Statistics = TypeVar("Statistics")
Reply = TypeVar("Reply")


class Commands(Generic[V, Value, Found, Flag, Nothing, Swapped, Number, Time, Statistics, Reply]):
    """The overloads let a client for bytes store text, as UTF-8."""

    _execute: Callable[[Command], Any]
    _serializer: Serializer[V] | None

    def get(self, key: Key, **options: Unpack[ReadOptions]) -> Value:
        """Reads a value, or returns None."""
        result: Value = self._execute(prepare("get", key, None, options, self._serializer))
        return result

    def get_item(self, key: Key, **options: Unpack[ReadOptions]) -> Found:
        """Reads a value with its version and TTL. During an outage, the near cache may return a stale item."""
        result: Found = self._execute(prepare("get_item", key, None, options, self._serializer))
        return result

    def get_and_touch(self, key: Key, ttl: Seconds, **options: Unpack[Options]) -> Value:
        """Reads a value and sets its TTL."""
        result: Value = self._execute(prepare("get_and_touch", key, ttl, options, self._serializer))
        return result

    def get_and_delete(self, key: Key, **options: Unpack[WriteOptions]) -> Value:
        """Reads a value and deletes it."""
        result: Value = self._execute(prepare("get_and_delete", key, None, options, self._serializer))
        return result

    def exists(self, key: Key, **options: Unpack[Options]) -> Flag:
        """Returns whether a key exists. A cached absence counts as missing."""
        result: Flag = self._execute(prepare("exists", key, None, options, None))
        return result

    def ttl(self, key: Key, **options: Unpack[Options]) -> Time:
        """Returns the seconds that an item has left: infinity without an expiry, None for a missing key."""
        result: Time = self._execute(prepare("ttl", key, None, options, None))
        return result

    @overload
    def set(self, key: Key, value: V, **options: Unpack[SetOptions]) -> Nothing: ...
    @overload
    def set(
        self: "Commands[bytes, Value, Found, Flag, Nothing, Swapped, Number, Time, Statistics, Reply]",
        key: Key, value: str, **options: Unpack[SetOptions],
    ) -> Nothing: ...
    def set(self, key: Key, value: V | str, **options: Unpack[SetOptions]) -> Nothing:
        """Stores a value."""
        result: Nothing = self._execute(prepare("set", key, value, options, self._serializer))
        return result

    @overload
    def add(self, key: Key, value: V, **options: Unpack[StoreOptions]) -> Flag: ...
    @overload
    def add(
        self: "Commands[bytes, Value, Found, Flag, Nothing, Swapped, Number, Time, Statistics, Reply]",
        key: Key, value: str, **options: Unpack[StoreOptions],
    ) -> Flag: ...
    def add(self, key: Key, value: V | str, **options: Unpack[StoreOptions]) -> Flag:
        """Stores a value if the key is missing, and returns whether it was."""
        result: Flag = self._execute(prepare("add", key, value, options, self._serializer))
        return result

    @overload
    def replace(self, key: Key, value: V, **options: Unpack[SetOptions]) -> Flag: ...
    @overload
    def replace(
        self: "Commands[bytes, Value, Found, Flag, Nothing, Swapped, Number, Time, Statistics, Reply]",
        key: Key, value: str, **options: Unpack[SetOptions],
    ) -> Flag: ...
    def replace(self, key: Key, value: V | str, **options: Unpack[SetOptions]) -> Flag:
        """Stores a value if the key exists, and returns whether it did."""
        result: Flag = self._execute(prepare("replace", key, value, options, self._serializer))
        return result

    def append(self, key: Key, data: bytes | str, **options: Unpack[WriteOptions]) -> Flag:
        """Appends to an uncompressed value. Returns False if the key is missing."""
        result: Flag = self._execute(prepare("append", key, data, options, None))
        return result

    def prepend(self, key: Key, data: bytes | str, **options: Unpack[WriteOptions]) -> Flag:
        """Prepends to an uncompressed value. Returns False if the key is missing."""
        result: Flag = self._execute(prepare("prepend", key, data, options, None))
        return result

    @overload
    def cas(self, key: Key, value: V, version: int, **options: Unpack[StoreOptions]) -> Swapped: ...
    @overload
    def cas(
        self: "Commands[bytes, Value, Found, Flag, Nothing, Swapped, Number, Time, Statistics, Reply]",
        key: Key, value: str, version: int, **options: Unpack[StoreOptions],
    ) -> Swapped: ...
    def cas(self, key: Key, value: V | str, version: int, **options: Unpack[StoreOptions]) -> Swapped:
        """Stores a value if the item has `version`. Returns False if it has another, and None if it is missing."""
        result: Swapped = self._execute(prepare("cas", key, value, {**options, "if_version": version}, self._serializer))
        return result

    def delete(self, key: Key, **options: Unpack[WriteOptions]) -> Flag:
        """Deletes an item, and returns whether it existed."""
        result: Flag = self._execute(prepare("delete", key, None, options, None))
        return result

    def mark_stale(self, key: Key, **options: Unpack[WriteOptions]) -> Flag:
        """Makes the next `get_or_load` reload an item, while other callers get its old value."""
        result: Flag = self._execute(prepare("mark_stale", key, None, options, None))
        return result

    def incr(self, key: Key, amount: int = 1, **options: Unpack[CounterOptions]) -> Number:
        """Adds to a counter. A missing one starts from 0 with `ttl`, or raises ConflictError if not `create`."""
        result: Number = self._execute(prepare("incr", key, amount, options, None))
        return result

    def decr(self, key: Key, amount: int = 1, **options: Unpack[CounterOptions]) -> Number:
        """Subtracts from an unsigned counter, down to 0."""
        result: Number = self._execute(prepare("decr", key, amount, options, None))
        return result

    def touch(self, key: Key, ttl: Seconds, **options: Unpack[Options]) -> Flag:
        """Sets a TTL and counts as a use of the item. Returns whether the key exists."""
        result: Flag = self._execute(prepare("touch", key, ttl, options, None))
        return result

    def expire(self, key: Key, ttl: Seconds, **options: Unpack[Options]) -> Flag:
        """Sets a TTL; zero removes it. Returns whether the key exists."""
        result: Flag = self._execute(prepare("expire", key, ttl, options, None))
        return result

    def persist(self, key: Key, **options: Unpack[Options]) -> Flag:
        """Removes a TTL. Returns whether the key exists."""
        result: Flag = self._execute(prepare("persist", key, None, options, None))
        return result

    def flush(self, **options: Unpack[Options]) -> Nothing:
        """Deletes all items of the database."""
        result: Nothing = self._execute(prepare("flush", "", None, options, None))
        return result

    def ping(self, **options: Unpack[Options]) -> Nothing:
        """Checks that a node responds."""
        result: Nothing = self._execute(prepare("ping", "", None, options, None))
        return result

    def stats(self, topic: str = "", **options: Unpack[Options]) -> Statistics:
        """Returns one node's statistics."""
        result: Statistics = self._execute(prepare("stats", topic, None, options, None))
        return result

    def command(self, *words: bytes | str | float, **options: Unpack[Options]) -> Reply:
        """Executes a Redis command. A blocking one may need a longer `timeout`."""
        result: Reply = self._execute(prepare("command", "", words, options, None))
        return result
