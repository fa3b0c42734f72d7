"""The client of Ringlane, a distributed cache."""

from . import errors
from ._clients import AsyncClient, AsyncPipeline, Client, Pipeline
from ._types import JSON, TEXT, Counters, Item, Node, Serializer
from .errors import Error, TransientError

__all__ = [
    "JSON", "TEXT", "AsyncClient", "AsyncPipeline", "Client", "Counters", "Error", "Item", "Node", "Pipeline",
    "Serializer", "TransientError", "errors",
]
