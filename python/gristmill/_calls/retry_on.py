"""Decides whether an exception is among the classes and HTTP statuses of `retry_on`.

Client libraries derive their timeouts and lost connections neither from `TimeoutError` nor from
`ConnectionError`. Those two also stand for the libraries' classes, which are known by their names.
"""

from __future__ import annotations

from typing import Sequence

from gristmill._calls.causes import nearest
from gristmill._calls.responses import statuses_of

# The errors, and their subclasses, that mean a connection which has failed or has ended too soon.
CONNECTION_ERRORS = frozenset(
    [
        # requests and botocore
        "ConnectionError",
        # httpx
        "NetworkError",
        "RemoteProtocolError",
        # aiohttp
        "ClientConnectionError",
        "ClientPayloadError",
        # urllib3
        "NewConnectionError",
        # http.client and socket
        "IncompleteRead",
        "gaierror",
    ]
)


def is_timeout(error: BaseException) -> bool:
    # Base classes do not count: urllib3 derives a refused connection from a timeout.
    return "timeout" in type(error).__name__.lower()


def is_connection_error(error: BaseException) -> bool:
    return any(cls.__name__ in CONNECTION_ERRORS for cls in type(error).__mro__)


def is_chosen(error: BaseException, kinds: Sequence[type | int]) -> bool:
    """Whether an error, or one behind it, is of one of these kinds."""
    classes = tuple(kind for kind in kinds if isinstance(kind, type))
    has_timeouts = issubclass(TimeoutError, classes)
    has_connections = issubclass(ConnectionError, classes)

    def has_chosen_class(cause: BaseException) -> bool:
        return (
            isinstance(cause, classes)
            or (has_timeouts and is_timeout(cause))
            or (has_connections and is_connection_error(cause))
        )

    if any(nearest(error, has_chosen_class)):
        return True
    return any(status in kinds for status in statuses_of(error))
