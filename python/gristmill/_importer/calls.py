"""Looks a task's records up among the calls of formats 4 and 5, and saves the hits under today's
keys.

A journal's key is a digest of the function, and a digest of the file's name, the seed and the whole
pickled record. If a record occurs several times, each occurrence has its own entry.
"""

from __future__ import annotations

import contextlib
import functools
import hashlib
import json
import marshal
from typing import Any, Iterator, NamedTuple, Sequence

from gristmill._calls import tables
from gristmill._calls.copies import packed, packed_if_exact, unpacked
from gristmill._calls.outcomes import Outcome
from gristmill._calls.saved import NEW, Listing, SavedCalls
from gristmill._codec.tables import Whole
from gristmill._script.failures import UserError
from gristmill._task.frames import MARSHAL_VERSION
from gristmill._task.writer import Record

# The length in bytes of a key's two parts: the digest of the function, and that of the call.
FUNCTION_BYTES = 8
CALL_BYTES = 16


class Stage(NamedTuple):
    """How a stage of a chain has saved its calls."""

    # Its fingerprint in each format.
    fingerprints: Sequence[str]
    had_whole_rows: bool
    # Whether its records came straight from a file.
    had_file: bool


def digest_of(fingerprint: str) -> str:
    return hashlib.blake2b(fingerprint.encode(), digest_size=FUNCTION_BYTES).hexdigest()


def digest_of_call(context: str | None, record: bytes) -> bytes:
    digest = hashlib.blake2b(marshal.dumps(context, MARSHAL_VERSION), digest_size=CALL_BYTES)
    digest.update(record)
    return digest.digest()


class ImportingCalls(SavedCalls):
    def __init__(self, stage: Sequence[Any], *arguments: Any) -> None:
        """`stage` has the fields of a `Stage`. The other arguments are those of `SavedCalls`."""
        super().__init__(*arguments)
        self.stage = Stage(*stage)

    @functools.cached_property
    def journals(self) -> list[int]:
        """The ids of the tables that the program has made of the stage's journals."""
        ids = []
        for fingerprint in self.stage.fingerprints:
            description = json.dumps({"function": digest_of(fingerprint), "name": ""})
            answer = tables.ask_about(self.task.streams, {"like": description})
            if answer:
                ids += [table_id for table_id, _ in answer["tables"]]
        return ids

    @functools.cached_property
    def listing(self) -> Listing:
        listing = super().listing
        return listing._replace(reason=NEW) if self.journals else listing

    def has_calls(self) -> bool:
        return bool(self.journals) or super().has_calls()

    def needs_whole_rows(self) -> bool:
        if self.journals and self.stage.had_whole_rows:
            return True
        return super().needs_whole_rows()

    def look_ahead(self, first: Record, records: Iterator[Record]) -> bool:
        return not self.journals and super().look_ahead(first, records)

    def take(self, record: Record, position: str = "") -> Outcome | None:
        imported = self.take_entry(record, position)
        if not imported or not self.is_answer(record, imported):
            return super().take(record, position)

        # An entry does not say whether its call has used its file's name, so assume that it has.
        context = tables.POSITION if position else tables.FILE
        if self.take_copy(record, position, context) != imported.results:
            self.save(record, position, context, imported)
        self.count_reused(1)
        return imported

    def take_copy(self, record: Record, position: str, context: str) -> list[bytes] | None:
        """Takes the results that an earlier run has imported, so that no equal record gets them."""
        for table_id, table in self.listing.usable:
            if table.context == context:
                (value,) = self.take_from(table_id, self.arguments_in(table, [record], position))
                if type(value) is tuple:
                    return tables.Saved(*value).results
        return None

    def take_entry(self, record: Record, position: str) -> Outcome | None:
        if not self.journals:
            return None

        file = self.task.scope.file if self.stage.had_file else None
        context = f"{position} {file}" if position else file
        for data in self.pickles_of(record):
            call = digest_of_call(context, data)
            for table_id in self.journals:
                # The references of `marshal` within an entry hold only if it is taken alone.
                (entry,) = tables.take(self.task.streams, table_id, [call])
                if entry is not tables.MISSING:
                    return self.outcome_in(entry)
        return None

    def pickles_of(self, record: Record) -> list[bytes]:
        """The record as a task has pickled it, and as it was sent to an actor."""
        pickles = [packed_if_exact(record, is_strict=False, is_batch=self.is_batched)]
        with contextlib.suppress(UserError):
            pickles.append(packed(record, self.is_batched))
        return list(dict.fromkeys(filter(None, pickles)))

    def outcome_in(self, entry: Sequence[Any]) -> Outcome:
        version, results, counts, *skips = entry
        # In version 0, the result for a batch was not wrapped in `Whole`.
        if self.is_batched and version == 0:
            results = [packed(Whole(unpacked(result))) for result in results]
        return Outcome(results, (counts, skips))

    def save(self, record: Record, position: str, context: str, outcome: Outcome) -> None:
        # The call may have changed its record.
        table = self.table._replace(changes_records=self.table.method == "map")
        key = self.key_in(table, record, position)
        tables.save(self.task.streams, tables.NO_TICKET, key, outcome, context)
