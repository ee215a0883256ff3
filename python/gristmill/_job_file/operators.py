"""The functions of a job file as operators."""

from __future__ import annotations

import traceback
from itertools import chain, repeat
from types import GeneratorType
from typing import Any, Iterator, NamedTuple

from gristmill._calls.copies import restored, snapshot
from gristmill._calls.function import halves
from gristmill._codec.detached import all_detached
from gristmill._codec.tables import as_arrow, is_table
from gristmill._codec.types import is_record
from gristmill._job_file.steps import first_parameter
from gristmill._operators.base import Each, Operator
from gristmill._operators.groups import joined
from gristmill._script.masking import masked
from gristmill._task.output import field
from gristmill._task.pairs import SCALARS, is_keyed, pairs_of, records_or_pairs
from gristmill._task.writer import Record, Records, UserFunction

# Maximum characters of the exception in the reason for skipping a record.
MAX_REASON = 500


class Setting(NamedTuple):
    # The job file's name as shown to the user. `file` is its name in tracebacks.
    name: str
    file: str
    # Whether the function may return records instead of pairs, and whether returned tables are kept
    # whole instead of split into rows.
    takes_records: bool
    keeps_tables: bool

    def pairs(self, result: Any, function_name: str) -> Records:
        if result is None:
            return ()
        if self.takes_records:
            return records_or_pairs(result, function_name, self.keeps_tables)
        pairs: Records = pairs_of(result, function_name)
        return pairs

    def skip(
        self, operator: Operator, error: Exception, record: Record, offset: int | None = None
    ) -> None:
        """Reports a record as bad.

        The reason names the exception and the line of the job file that raised it.
        """
        messages = traceback.format_exception_only(type(error), error)
        text = masked(messages[0]).strip()
        first_line = text.splitlines()[0]
        reason = first_line[:MAX_REASON]

        lines = [
            line
            for frame, line in traceback.walk_tb(error.__traceback__)
            if frame.f_code.co_filename == self.file
        ]
        if lines:
            reason += f" ({self.name}, line {lines[-1]})"
        operator.task.scope.skip((reason, field(record), offset))


class Calling(Each):
    resizes = True

    def __init__(self, function: UserFunction, setting: Setting) -> None:
        self.function = function
        self.functions = (function,)
        self.setting = setting


class Map(Calling):
    def apply(self, pairs: Records) -> Records:
        return chain.from_iterable(self.results(pairs))

    def results(self, pairs: Records) -> Iterator[Records]:
        function = self.call_or_skip if self.task.description.skip else self.function
        position = self.task.position
        takes_records = self.setting.takes_records
        for key, value in pairs:
            position.current = value
            result = function(key, value)
            if type(result) is GeneratorType and not takes_records:
                yield result
            elif result is not None:
                if takes_records:
                    yield self.setting.pairs(result, "map")
                else:
                    yield pairs_of(result, "map")

    def call_or_skip(self, key: Any, value: Record) -> Any:
        """Calls the function, and collects all of its pairs before returning any.

        If it raises, the record is skipped.
        """
        function = self.function
        try:
            result = function(key, value)
            return list(all_detached(result)) if hasattr(result, "__next__") else result
        except MemoryError:
            raise
        except Exception as error:
            return self.setting.skip(self, error, value)


class MapAndShuffle(Map):
    """Supports older job files that define `shuffle_function`, which groups all the pairs of a
    frame.
    """

    takes = "frames"

    def __init__(self, function: UserFunction, setting: Setting, shuffle: UserFunction) -> None:
        super().__init__(function, setting)
        self.shuffle = shuffle
        self.functions = ()

    def apply(self, frames: Records) -> Iterator[Record]:
        for values in frames:
            self.task.position.count = 0
            records = self.task.position.track(values)
            keyed_records = zip(repeat(self.task.description.name), records)
            pairs = list(all_detached(super().apply(keyed_records)))

            groups = self.shuffle(pairs) or ()
            for key, group in pairs_of(groups, "shuffle_function"):
                if not isinstance(group, (list, tuple)):
                    group = [group]
                yield from zip(repeat(key), group)


class MapBatch(Calling):
    takes = "frames"
    takes_tables = True
    is_batched = True

    def __init__(
        self, function: UserFunction, setting: Setting, key: str, takes_arrow: bool, skips: bool
    ) -> None:
        super().__init__(function, setting)
        self.key = key
        self.takes_arrow = takes_arrow
        self.skips = skips
        # Disable helpers when skipping: only the task knows the offsets of bad records.
        if skips:
            self.functions = ()

    def apply(self, frames: Records) -> Records:
        if self.skips:
            batches = (self.map_skipping_bad(values, first=0) for values in frames)
        else:
            batches = (self.setting.pairs(self.call(values), "map_batch") for values in frames)
        return chain.from_iterable(batches)

    def call(self, values: Record) -> Any:
        function = self.function
        if self.takes_arrow and type(values) is list:
            values = as_arrow(values)
        return function(self.key, values)

    def map_skipping_bad(self, values: Record, first: int) -> Records:
        """Maps a batch, and bisects it on failure to skip the bad records.

        `first` is the index of its first record in the frame.
        """
        counts = dict(self.task.scope.counts)
        try:
            copy = restored(snapshot(values))
            result = self.call(copy)
            if hasattr(result, "__next__"):
                result = list(all_detached(result))
        except MemoryError:
            raise
        except Exception as error:
            self.task.scope.reset(counts)
            if len(values) == 1:
                rows = values if type(values) is list else values.to_pylist()
                offset = self.task.position.offset_of(first)
                self.setting.skip(self, error, rows[0], offset)

            results = (self.map_skipping_bad(half, start) for half, start in halves(values, first))
            return chain.from_iterable(results)
        return self.setting.pairs(result, "map_batch")


class Flush(Operator):
    """Sends the output after each frame, because the function may reuse the same objects for the
    next frame.
    """

    def write(self, pairs: Records) -> None:
        self.out.write(pairs)

    def end_input_frame(self, length: int) -> None:
        self.out.flush()
        self.out.end_input_frame(length)


class Reduce(Calling):
    """Calls a reduce or join function. Each input record is the argument tuple of one call,
    starting with the key.

    A result that is not a pair gets that key.
    """

    def begin(self) -> None:
        self.key_name = first_parameter(self.function)

    def apply(self, calls: Records) -> Iterator[Record]:
        function = self.function
        position = self.task.position
        takes_records = self.setting.takes_records
        for arguments in calls:
            key = arguments[0]
            position.current = key
            result = function(*arguments)
            if type(result) in SCALARS:
                yield key, result
            elif result is not None:
                is_iterator = type(result) is GeneratorType or hasattr(result, "__next__")
                items = result if is_iterator else (result,)
                for item in items:
                    if type(item) is tuple and len(item) == 2:
                        yield item
                    elif takes_records and (is_record(item) or is_table(item)):
                        yield from self.setting.pairs([item], "reduce")
                    elif is_keyed(item, key, self.key_name):
                        yield item
                    else:
                        yield key, item


class Combinations(Each):
    """Yields the arguments for each call of a join function: (key, left, right)."""

    resizes = True

    def __init__(self, how: str) -> None:
        self.how = how

    def apply(self, records: Records) -> Records:
        return joined(records, self.how, self.task)


def unreduced(key: Any, values: Records) -> Iterator[tuple[Any, Any]]:
    """The default reduce function, which emits each value unchanged."""
    return zip(repeat(key), values)
