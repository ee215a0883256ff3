"""Keeps the results of slow calls in a checkpoint, so that a stop loses only the calls that were running.

The program holds the entries of each task (session/journal.rs). Their keys are digests of the function and the record, so an
entry is never used for another call. Equal records have an entry each.
"""

from __future__ import annotations

import functools
import hashlib
import marshal
import struct
from typing import Any

from gristmill._worker.frames import Streams

# An item of a function's index: the digest of a call, and the position of its entry.
INDEXED = struct.Struct("16s12s")


class Journal:
    """The calls of one function in a task."""

    def __init__(self, streams: Streams, function: str) -> None:
        self.streams, self.function = streams, hashlib.blake2b(function.encode(), digest_size=8).digest()
        self.has_told = False

    @functools.cached_property
    def unused(self) -> dict[bytes, list[bytes]]:
        """The positions of the entries of earlier runs, by their keys."""
        found: dict[bytes, list[bytes]] = {}
        for call, position in reversed(list(INDEXED.iter_unpack(self.streams.ask(self.function, "F")))):
            found.setdefault(self.function + call, []).append(position)
        return found

    def key(self, name: str | None, record: bytes) -> bytes:
        """`name` is all that the function can know beside its record."""
        digest = hashlib.blake2b(marshal.dumps(name, 2), digest_size=16)
        digest.update(record)
        return self.function + digest.digest()

    def take(self, key: bytes) -> Any:
        """The value of an unused entry, or None."""
        if not (positions := self.unused.get(key)):
            return None
        if not self.has_told:
            self.has_told = True
            self.streams.write("N", b"reusing the results of calls from the checkpoint")
        position = positions.pop()
        if not positions:
            del self.unused[key]
        return marshal.loads(self.streams.ask(position, "F"))


def keep(streams: Streams, key: bytes, value: Any) -> None:
    """In an actor, the key follows the ticket of its piece."""
    streams.write("M", key, marshal.dumps(value))
