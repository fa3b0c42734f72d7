"""Results, options and serializers."""

import json
from dataclasses import dataclass
from datetime import timedelta
from os import PathLike
from typing import Any, Generic, Literal, Protocol, TypedDict, TypeVar

V = TypeVar("V")
Key = str | bytes
Seconds = float | timedelta
Consistency = Literal["configured", "one", "quorum", "all", "stale"]


class Serializer(Protocol[V]):
    """Converts values, as the modules `pickle` and `json` do."""

    def dumps(self, value: V, /) -> bytes | str: ...
    def loads(self, data: bytes, /) -> V: ...


class _Text:
    def dumps(self, value: str, /) -> str:
        return value

    def loads(self, data: bytes, /) -> str:
        return data.decode()


class _Json:
    def dumps(self, value: Any, /) -> str:
        return json.dumps(value, separators=(",", ":"), allow_nan=False)

    def loads(self, data: bytes, /) -> Any:
        return json.loads(data)


TEXT: Serializer[str] = _Text()
JSON: Serializer[Any] = _Json()


@dataclass(frozen=True)
class Item(Generic[V]):
    """A value with its metadata. `ttl` is infinite if the item never expires."""

    value: V
    version: int
    ttl: float
    flags: int
    is_stale: bool


@dataclass(frozen=True)
class Node:
    """A node as the client sees it."""

    id: str
    address: str | None
    zone: str
    cores: int
    connections: int
    is_breaker_open: bool


@dataclass(frozen=True)
class Counters:
    """The statistics of a client in this process, and for an `AsyncClient` in this event loop."""

    requests: int
    hits: int
    misses: int
    errors: int
    retries: int
    timeouts: int
    pool_exhausted: int
    connections_opened: int
    connections_failed: int
    breakers_opened: int
    topology_changes: int
    near_hits: int
    stale_hits: int
    invalidations: int
    loads: int
    loads_joined: int
    bytes_sent: int
    bytes_received: int


class Options(TypedDict, total=False):
    consistency: Consistency | None
    timeout: Seconds | None


class ReadOptions(Options, total=False):
    allow_stale: bool


class WriteOptions(Options, total=False):
    if_version: int | None


class StoreOptions(Options, total=False):
    ttl: Seconds | None
    flags: int


class SetOptions(StoreOptions, total=False):
    if_version: int | None


class CounterOptions(WriteOptions, total=False):
    ttl: Seconds | None
    create: bool


class LoadOptions(TypedDict, total=False):
    lease: Seconds
    retry: Seconds
    wait: Seconds
    refresh_early: Seconds
    stale_while_refresh: Seconds
    stale_if_error: Seconds
    absent_ttl: Seconds
    jitter: float
    consistency: Consistency | None


class Breaker(TypedDict, total=False):
    error_percent: int
    outcomes_min: int
    window: Seconds
    open_for: Seconds


class NearCache(TypedDict, total=False):
    entries: int
    reads_per_second: int
    value_bytes_max: int
    ttl: Seconds
    tracked_ttl: Seconds
    stale_for: Seconds
    invalidations: bool


class Config(Options, total=False):
    user: str | None
    password: str | None
    zone: str | None
    database: int
    retries: int
    pool_size: int
    compression_bytes_min: int
    value_bytes_max: int
    calls_max: int
    fallback_loads_max: int
    attempt_timeout: Seconds
    connect_timeout: Seconds
    backoff: Seconds
    pool_timeout: Seconds
    busy_poll: Seconds
    breaker: Breaker
    near_cache: bool | NearCache
    compression: Literal["lz4", "zstd"] | None
    tls_ca_file: str | PathLike[str] | None
    tls_cert_file: str | PathLike[str] | None
    tls_key_file: str | PathLike[str] | None
    tls_server_name: str | None
