"""The exceptions of the client. The native module finds each class by its name."""

import builtins


class Error(Exception):
    """The base of all the client's exceptions."""


class TransientError(Error):
    """The cache is down or overloaded, so the same request may succeed later."""


class InvalidError(Error, ValueError):
    """The URL, a setting or the request is invalid."""


class WrongTypeError(InvalidError):
    """The key holds another type than the command takes, such as a set."""


class UnavailableError(TransientError):
    """No node could be reached, or the node did not execute the request."""


class TimeoutError(TransientError, builtins.TimeoutError):
    """No reply arrived in time."""


class OutcomeUnknownError(TransientError):
    """A write was sent, and may or may not have been executed."""


class QuorumNotReachedError(TransientError):
    """Too few replicas responded."""


class PoolExhaustedError(TransientError):
    """No pooled connection became free in time."""


class CircuitOpenError(TransientError):
    """The circuit breakers of all nodes are open."""


class OverloadedError(TransientError):
    """The client has too many requests or loads in progress."""


class UnauthenticatedError(Error):
    """The login is missing or wrong."""


class NotAllowedError(Error):
    """The server's configuration or the user's rights forbid the request."""


class UnsupportedError(Error):
    """The server is too old for the request."""


class TooLargeError(Error):
    """A value or a reply exceeds a limit."""


class OutOfMemoryError(Error):
    """The server's memory is full."""


class ConflictError(Error):
    """The item that a write requires is missing or has another version."""


class NotNumericError(Error):
    """The value of a counter is not an unsigned number."""


class ConversionError(Error):
    """A value cannot be serialized or deserialized."""


class ProtocolError(Error):
    """A reply is malformed."""


class TlsError(Error):
    """The TLS session failed."""


class CommandError(Error):
    """A Redis command returned an error, whose text is the message."""


class ClosedError(Error):
    """The client is closed."""
