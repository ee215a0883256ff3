"""Saves the outcomes of calls in a checkpoint, so that an interruption loses only the calls in
flight.

The program stores each task's entries (runners/src/python/calls/journal.rs). A key is a digest of
the function and the record, so an entry is never used for a different call. If a record occurs
several times, each occurrence gets its own entry. Keys and values are stored in checkpoints, so
their format must stay compatible.
"""

from __future__ import annotations

import functools
import hashlib
import marshal
import struct

from gristmill._calls.copies import packed, unpacked
from gristmill._calls.outcomes import Outcome
from gristmill._codec.tables import Whole
from gristmill._task.frames import MARSHAL_VERSION, TICKET, Up
from gristmill._task.streams import Streams

# An item of a function's index: the digest of a call, and the position of its entry.
INDEX_ITEM = struct.Struct("16s12s")
# Each saved value begins with this format version. In version 0, the result for a batch was not
# wrapped in `Whole`.
VERSION = 1
# The ticket of a call that a task or a helper makes, rather than an actor.
NO_TICKET = 0
# The whole answer to `LOAD` if the journal has calls, but only those of other functions.
ONLY_OTHER_FUNCTIONS = b"\1"
REUSING = "reusing the results of calls from the checkpoint"
UNUSED = (
    "the checkpoint has saved calls, but none of {} as it is now; to keep its calls whatever else "
    'changes, such as code, variables or packages, add version="1" to its method'
)


class Journal:
    """The saved calls of one function in one task."""

    def __init__(self, streams: Streams, function: str, is_batched: bool, name: str | None) -> None:
        """`function` is the function's fingerprint.

        If `name` is given and the journal has only calls with other fingerprints, the user gets a
        note that names the function.
        """
        self.streams = streams
        self.function_digest = hashlib.blake2b(function.encode(), digest_size=8).digest()
        self.is_batched = is_batched
        self.name = name
        self.has_announced_reuse = False

    @functools.cached_property
    def unused(self) -> dict[bytes, list[bytes]]:
        """Positions of the entries from earlier runs that have not been reused yet, by key."""
        positions: dict[bytes, list[bytes]] = {}
        answer = self.streams.ask(Up.LOAD, self.function_digest)
        # The first byte is a flag, and the index follows.
        index = list(INDEX_ITEM.iter_unpack(answer[1:]))
        # Reverse the order, because `take` pops from the end.
        for call_digest, position in reversed(index):
            key = self.function_digest + call_digest
            positions.setdefault(key, []).append(position)

        if self.name and answer == ONLY_OTHER_FUNCTIONS:
            message = UNUSED.format(self.name)
            self.streams.write(Up.NOTE, message.encode("utf-8", "replace"))
        return positions

    def key(self, context: str | None, record: bytes) -> bytes:
        """The journal key of a call.

        `context` holds the call's inputs other than the record: the file name and the random seed.
        """
        packed_context = marshal.dumps(context, MARSHAL_VERSION)
        digest = hashlib.blake2b(packed_context, digest_size=16)
        digest.update(record)
        return self.function_digest + digest.digest()

    def take(self, key: bytes) -> Outcome | None:
        """A saved outcome for this key. Each entry is used once."""
        positions = self.unused.get(key)
        if not positions:
            return None

        if not self.has_announced_reuse:
            self.has_announced_reuse = True
            self.streams.write(Up.NOTE, REUSING.encode())

        position = positions.pop()
        if not positions:
            del self.unused[key]

        entry = self.streams.ask(Up.LOAD, position)
        version, results, counts, *skips = marshal.loads(entry)
        if self.is_batched and version == 0:
            batches = map(unpacked, results)
            results = [packed(Whole(batch)) for batch in batches]
        return Outcome(results, (counts, skips))


def save(streams: Streams, ticket: int, key: bytes, outcome: Outcome) -> None:
    """Saves an outcome, unless its call has failed or all of its records were skipped.

    `ticket` identifies an actor's piece.
    """
    if not key or outcome.failure is not None:
        return

    counts, skips = outcome.tally
    if skips and not outcome.results:
        return

    value = marshal.dumps((VERSION, outcome.results, counts, *skips))
    streams.write(Up.SAVE, TICKET.pack(ticket), key, value)
