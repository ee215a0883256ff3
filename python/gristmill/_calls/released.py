"""Finds the calls that earlier releases have saved. No calls are added there.

Those releases kept a journal for each task (runners/src/python/calls/released.rs). A key is a
digest of the function and the record. If a record occurs several times, each occurrence has its own
entry. If a function with options provably read only some fields of a row, its keys cover only them.
"""

from __future__ import annotations

import functools
import hashlib
import marshal
import struct
from typing import Any, Dict, FrozenSet, Iterable

from gristmill._calls.copies import packed, packed_if_exact, unpacked
from gristmill._calls.function import Function
from gristmill._calls.outcomes import Outcome
from gristmill._codec.cells import are_same
from gristmill._codec.tables import Whole
from gristmill._task.frames import MARSHAL_VERSION, Up
from gristmill._task.streams import Streams
from gristmill._task.writer import Record

Row = Dict[str, Any]
# The names of the fields that a key covers.
Fields = FrozenSet[str]
# The length in bytes of a key's two parts: the digest of the function, and that of the call.
FUNCTION_BYTES = 8
CALL_BYTES = 16
# Stands in a key for a field that the row lacks. No pickle starts with it.
ABSENT = b"-"
# An item of a function's index: the digest of a call, and the position of its entry.
INDEX_ITEM = struct.Struct("16s12s")


def digest_of(function: str) -> bytes:
    return hashlib.blake2b(function.encode(), digest_size=FUNCTION_BYTES).digest()


def digest_of_call(context: str | None, record: bytes) -> bytes:
    packed_context = marshal.dumps(context, MARSHAL_VERSION)
    digest = hashlib.blake2b(packed_context, digest_size=CALL_BYTES)
    digest.update(record)
    return digest.digest()


def positions_in(answer: bytes, function_digest: bytes) -> dict[bytes, list[bytes]]:
    """Parses the answer to `LOAD` for a function, and returns the positions of each key."""
    positions: dict[bytes, list[bytes]] = {}
    index = list(INDEX_ITEM.iter_unpack(answer))
    # Reverse the order, because `take` pops from the end.
    for call_digest, position in reversed(index):
        key = function_digest + call_digest
        positions.setdefault(key, []).append(position)
    return positions


class Journal:
    """The saved calls of one function in one task."""

    # Whether the function runs in actors, whose records were pickled in another way.
    is_for_actors = False

    def __init__(self, streams: Streams, function: str, is_batched: bool) -> None:
        """`function` is the function's fingerprint."""
        self.streams = streams
        self.function_digest = digest_of(function)
        self.is_batched = is_batched

    @functools.cached_property
    def unused(self) -> dict[bytes, list[bytes]]:
        """Positions of the entries from earlier runs that have not been reused yet, by key."""
        answer = self.streams.ask(Up.LOAD, self.function_digest)
        positions = positions_in(answer, self.function_digest)
        positions.update(self.calls_by_fields())
        return positions

    def calls_by_fields(self) -> dict[bytes, list[bytes]]:
        """The part of `unused` whose keys cover only some fields of a row."""
        return {}

    def needs_whole_rows(self) -> bool:
        """Whether saved calls are keyed by fields that the function does not read now."""
        return False

    def find(self, record: Record, file: str | None, position: str) -> Outcome | None:
        """The saved outcome of the next call. Call it once for each record."""
        if self.is_for_actors:
            data: bytes | None = packed(record, self.is_batched)
        else:
            data = packed_if_exact(record, is_strict=False, is_batch=self.is_batched)
        if not data:
            return None

        context = f"{position} {file}" if position else file
        return self.take(self.key(context, record, data), record)

    def key(self, context: str | None, record: Record, data: bytes) -> bytes:
        """The journal key of the next call. Call it once for each record.

        `context` holds the call's inputs other than the record: the file name and the random seed.
        `data` is the packed record.
        """
        return self.function_digest + digest_of_call(context, data)

    def take(self, key: bytes, record: Record) -> Outcome | None:
        """A saved outcome for this key. Each entry is used once."""
        positions = self.unused.get(key)
        if not positions:
            return None

        position = positions.pop()
        if not positions:
            del self.unused[key]

        entry = self.streams.ask(Up.LOAD, position)
        version, results, counts, *skips = marshal.loads(entry)
        # In version 0, the result for a batch was not wrapped in `Whole`.
        if self.is_batched and version == 0:
            batches = map(unpacked, results)
            results = [packed(Whole(batch)) for batch in batches]
        return Outcome(results, (counts, skips))


class RowJournal(Journal):
    """The saved calls of a function with options that maps or filters rows, or adds a column.

    Its keys do not depend on which other columns a row has, so they survive an edit of a later
    function. An earlier run may have read other fields, if the function has a `version`. The
    journal therefore also lists the fields of each such run.
    """

    def __init__(
        self,
        streams: Streams,
        fingerprint: str,
        function: Function,
        key_fields: Iterable[str] | None,
    ) -> None:
        """Without `key_fields`, calls were keyed by the whole row."""
        super().__init__(streams, fingerprint, is_batched=False)
        self.fingerprint = fingerprint
        self.function = function
        self.proven_fields = function.proof().fields

        # A module's constant may name another field here than in the caller's program.
        self.fields = None
        if key_fields is not None:
            self.fields = frozenset(key_fields).union(self.proven_fields or ())

        # Each key begins with a digest. This maps it to the sorted fields that the key covers.
        self.keyed_fields: dict[bytes, list[str]] = {}
        # How often each input has occurred so far.
        self.occurrences: dict[bytes, int] = {}

    def digest_for(self, fields: Fields) -> bytes:
        return digest_of(f"{self.fingerprint} {ascii(sorted(fields))}")

    @functools.cached_property
    def new_digest(self) -> bytes:
        """The first part of the keys of a run that read the same fields."""
        if self.fields is None:
            return self.function_digest
        return self.digest_for(self.fields)

    def listed_fields(self) -> list[Fields]:
        """The fields that earlier runs have listed."""
        list_digest = digest_of(f"{self.fingerprint} fields")
        list_key = list_digest + bytes(CALL_BYTES)
        answer = self.streams.ask(Up.LOAD, list_digest)

        listed = []
        for position in positions_in(answer, list_digest).get(list_key, ()):
            entry = self.streams.ask(Up.LOAD, position)
            listed.append(frozenset(marshal.loads(entry)))
        return listed

    def calls_by_fields(self) -> dict[bytes, list[bytes]]:
        candidates = [self.fields, self.proven_fields]
        if self.function.version is not None:
            candidates += self.listed_fields()

        positions = {}
        for fields in dict.fromkeys(candidates):
            if fields is None:
                continue

            digest = self.digest_for(fields)
            saved = positions_in(self.streams.ask(Up.LOAD, digest), digest)
            positions.update(saved)
            if saved or fields == self.fields:
                self.keyed_fields[digest] = sorted(fields)
        return positions

    @functools.cached_property
    def saved_digests(self) -> set[bytes]:
        """The first parts of the keys that earlier runs have saved."""
        return {key[:FUNCTION_BYTES] for key in self.unused}

    def needs_whole_rows(self) -> bool:
        return not self.saved_digests <= {self.new_digest}

    def key(self, context: str | None, record: Record, data: bytes) -> bytes:
        """The key under which the call is saved, if there is one."""
        if type(record) is not dict:
            return super().key(context, record, data)

        has_whole_keys = self.function_digest in self.saved_digests
        keys = {digest: self.key_by_fields(digest, context, record) for digest in self.keyed_fields}
        if has_whole_keys or self.fields is None:
            keys[self.function_digest] = super().key(context, record, data)

        for key in keys.values():
            if key in self.unused:
                return key
        return keys[self.new_digest]

    def key_by_fields(self, function_digest: bytes, context: str | None, row: Row) -> bytes:
        # Pack each cell by itself, so that it does not matter whether two cells are one object.
        fields = self.keyed_fields[function_digest]
        cells = [packed(row[name]) if name in row else ABSENT for name in fields]
        call = function_digest + digest_of_call(context, b"".join(cells))

        # Number equal inputs, so that each row gets its own result again, in whatever order the
        # calls have ended.
        occurrence = self.occurrences.get(call, 0)
        self.occurrences[call] = occurrence + 1
        return function_digest + digest_of_call(str(occurrence), call)

    def take(self, key: bytes, record: Record) -> Outcome | None:
        outcome = super().take(key, record)
        fields = self.keyed_fields.get(key[:FUNCTION_BYTES])
        returns_row = self.function.method in ("filter", "with_column")
        if not outcome or fields is None or not returns_row:
            return outcome

        results = [self.with_other_cells(result, record, fields) for result in outcome.results]
        return outcome._replace(results=results)

    def with_other_cells(self, result: bytes, record: Row, fields: list[str]) -> bytes:
        """Gives a saved row the cells that `record` has in the columns that were not read."""
        saved_row = unpacked(result)
        row = dict(record)
        # The function may have changed a cell that it has read.
        row.update((name, saved_row[name]) for name in fields if name in saved_row)
        column = self.function.column
        if column is not None:
            row[column] = saved_row[column]

        # Prefer the saved bytes, because the keys of a later function may cover the whole row.
        has_same_columns = list(row) == list(saved_row)
        if has_same_columns and are_same(list(row.values()), list(saved_row.values())):
            return result
        return packed(row)
