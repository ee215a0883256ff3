"""Three destinations of a task's pairs: lines of the output, rows for --output-format, and pairs
for a later step.
"""

from __future__ import annotations

import contextlib
import marshal
import re
from datetime import date, time
from itertools import chain
from time import perf_counter
from typing import Any, Iterable, Iterator

from gristmill._codec import arrow, libraries
from gristmill._codec.cells import (
    JSON,
    as_array,
    as_numbers,
    estimated_bytes,
    is_array,
    name_of,
    packable,
)
from gristmill._codec.keys import encode_key, is_hashable
from gristmill._codec.large_group import LargeGroup
from gristmill._codec.tables import Whole, rows_of
from gristmill._codec.tags import with_tagged_dates, with_tags, with_tags_of_cells
from gristmill._codec.types import (
    UnsupportedValue,
    as_json,
    built_in_equivalent,
    is_model_class,
    is_record,
)
from gristmill._codec.values import marshalled, pickled
from gristmill._script.failures import UserError
from gristmill._script.user_warnings import note
from gristmill._script.values import IMMUTABLE, PLAIN, shown
from gristmill._task.frames import MARSHAL_VERSION, Up
from gristmill._task.pairs import checked_pair
from gristmill._task.position import Position
from gristmill._task.received import NO_HELD_COLUMNS
from gristmill._task.streams import Bytes, Streams
from gristmill._task.views import Row, encoded
from gristmill._task.writer import Table, Writer

# Target bytes of a frame, and maximum number of keys and values per frame. Both keep a frame's
# objects in the CPU cache.
FRAME_BYTES = 256 << 10
MAX_FRAME_ITEMS = 4_000
INITIAL_FRAME_ITEMS = 16
# Flush threshold of rows that are buffered as columns.
MAX_COLUMN_BYTES = 8 * FRAME_BYTES
# Seconds for which `Delivered` buffers pairs. It checks the time at each new pair.
FLUSH_INTERVAL = 0.01
# Maximum rows packed together. The limit is low because rows may be large.
MAX_PACKED_ROWS = 32
# Fewer rows than this are quicker to convert one by one, and more would not stay in the CPU cache.
MIN_HELD_ROWS = 4
MAX_HELD_ROWS = 256
# Types that a frame holds without conversion.
UNCHANGED = PLAIN - {bytes}
# Cells that may stay in a buffer as they are: they cannot change, and all of them can be written.
TAGGED_LATER = IMMUTABLE - {time}
DATE_OR_NONE = {date, type(None)}
NON_ARRAY_TYPES = IMMUTABLE | {list, tuple, dict}
# NumPy's codes for signed integers, unsigned integers and floats.
NUMERIC_KINDS = "iuf"
# Lone surrogates, except U+DC80 to U+DCFF, which `surrogateescape` uses for bytes that were not
# valid UTF-8.
LONE_SURROGATE = re.compile("[\ud800-\udc7f\udd00-\udfff]")
# Types that are written with `str`.
WRITTEN_WITH_STR = PLAIN - {bytes, type(None)}
TABLE_ADVICE = "for output that can be read back, add --output-format jsonl, csv or parquet"


class Output(Writer):
    """The end of a chain. It takes pairs."""

    # A counter that grows with the output. Heartbeats use it to detect progress.
    n = 0
    # Whether keys are only sorted, and never compared for equality.
    sorts = False

    def __init__(self, streams: Streams) -> None:
        self.streams = streams

    def write_table(self, batch: Table, is_borrowed: bool = False) -> None:
        for stream in arrow.streams_of(batch):
            self.write_stream(stream)

    def write_stream(self, stream: Bytes) -> None:
        """Flushes pending output, then sends a batch in Arrow's IPC format."""
        self.flush()
        self.streams.write(Up.BATCH, NO_HELD_COLUMNS, stream)

    def end_files(self, count: int) -> None:
        self.flush()
        self.streams.write(Up.FILE_END, count.to_bytes(4, "little"))


class Lines(Output):
    """Writes each pair as a line: key, tab, value.

    If the key or the value is None, the line has only the other one.
    """

    def __init__(self, streams: Streams) -> None:
        super().__init__(streams)
        self.lines: list[str] = []
        self.bytes = 0
        # Counts of lines with only a value, and of lines with both key and value.
        self.keyless = 0
        self.keyed = 0

    def write(self, pairs: Iterable[Any]) -> None:
        for pair in pairs:
            if type(pair) is not tuple:
                pair = checked_pair(pair)
            key, value = pair

            if type(key) in WRITTEN_WITH_STR and type(value) in WRITTEN_WITH_STR:
                line = f"{key}\t{value}\n"
                self.keyed += 1
            elif value is None:
                line = "\n" if key is None else key_field(key) + "\n"
            elif key is None:
                line = field(value) + "\n"
                self.keyless += 1
            else:
                line = f"{key_field(key)}\t{field(value)}\n"
                self.keyed += 1

            self.lines.append(line)
            self.bytes += len(line)
            self.n += 1
            if self.bytes > FRAME_BYTES:
                self.flush()

    def flush(self) -> None:
        if not self.lines:
            return

        text = "".join(self.lines)
        if text.count("\n") > len(self.lines):
            note(
                f"writes text with line feeds, so that one pair takes several lines; {TABLE_ADVICE}"
            )

        if self.keyless and self.keyed:
            note(
                "has the key None among other keys, and its lines have only a value; give it a "
                f"name, or {TABLE_ADVICE}"
            )

        self.streams.write(Up.LINES, text.encode("utf-8", "gristmill"))
        self.lines = []
        self.bytes = 0


def key_field(key: Any) -> str:
    """Formats a key. A numeric enum is written as its number, because the enum and the number are
    the same key.
    """
    is_number_subclass = isinstance(key, (int, float)) and type(key) not in PLAIN
    # NumPy's numbers are such subclasses too, but keep their own text.
    if is_number_subclass and not hasattr(key, "dtype"):
        key = built_in_equivalent(key)
    return field(key)


def field(value: Any) -> str:
    if isinstance(value, str):
        # Bypass the `__str__` of a subclass, such as an enum.
        return str.__str__(value)
    if type(value) in WRITTEN_WITH_STR:
        return str(value)
    if isinstance(value, bytes):
        return value.decode("utf-8", "surrogateescape")

    if not isinstance(value, (tuple, list, dict, LargeGroup)):
        text = str(value)
        is_default_repr = text.startswith("<") and " at 0x" in text
        if is_default_repr:
            raise UserError(
                f"cannot write a {type(value).__name__}, which has no text of its own; convert it, "
                "as in list(value)"
            )

        # The `str` of an array or data frame is abbreviated and wrapped, so those are written as
        # JSON.
        shape = getattr(value, "shape", None)
        if not shape:
            may_hold_array = is_record(value) and not is_model_class(type(value))
            is_abbreviated = may_hold_array and ("..." in text or "\n" in text)
            if not is_abbreviated:
                return text

    try:
        text = dumped(value)
    except (TypeError, ValueError) as error:
        raise UserError(
            f"cannot write a {type(value).__name__} as JSON ({error}); convert what it holds, or "
            "write its repr()"
        ) from None

    if text.isascii():
        return text
    return LONE_SURROGATE.sub(escaped_surrogate, text)


def escaped_surrogate(match: re.Match[str]) -> str:
    code_point = ord(match.group())
    return f"\\u{code_point:04x}"


def dumped(value: Any) -> str:
    try:
        return JSON(value)
    except UnsupportedValue:
        raise
    except TypeError:
        return JSON(with_string_keys(value))


def with_string_keys(value: Any) -> Any:
    """Converts dictionary keys that `json` rejects to strings, recursively."""
    if isinstance(value, dict):
        return {name_of(key): with_string_keys(item) for key, item in value.items()}
    if isinstance(value, (list, tuple)):
        return [with_string_keys(item) for item in value]
    if isinstance(value, (str, int, float, type(None))):
        return value
    return with_string_keys(as_json(value))


class Rows(Output):
    """Writes each pair as a row.

    Rows with lists or other mutable cells are held, and converted column by column. If a function
    may change a record after it has yielded it, they are converted at once instead.
    """

    holds_records = True

    def __init__(self, streams: Streams, position: Position, has_types: bool) -> None:
        """With `has_types`, rows that contain arrays are sent as columns, which preserves their
        dtypes.
        """
        super().__init__(streams)
        self.packed = bytearray()
        self.has_types = has_types

        # The rows that are held, which all have `names`, and the offset of each in the input.
        self.position = position
        self.held: list[Row] = []
        self.offsets: list[int] = []
        self.max_held = MIN_HELD_ROWS

        # Buffered columns of rows with arrays, and their estimated bytes.
        self.columns: dict[str, list[Any]] = {}
        self.bytes = 0

        # The column names of the buffered rows, their cells, and the cell count that triggers
        # packing.
        self.names: tuple[str, ...] | None = None
        self.cells: list[Any] = []
        self.max_cells = 0
        # Whether some of the cells still need their tags.
        self.needs_tags = False
        # The indexes of the columns that have needed tags since the names last changed.
        self.tagged_columns: list[int] = []
        # Equal to `names`, but with the string objects of the latest row. The next row usually has
        # the same objects, which compare quickly.
        self.latest_names: tuple[str, ...] | None = None

    def write(self, pairs: Iterable[Any]) -> None:
        try:
            self.add_all(pairs)
        except Exception:
            # If a buffered row cannot be written, report that instead: it came before this error.
            self.pack_held()
            raise

    def add_all(self, pairs: Iterable[Any]) -> None:
        cells = self.cells
        are_plain = PLAIN.issuperset
        can_wait = TAGGED_LATER.issuperset
        for pair in pairs:
            if type(pair) is not tuple:
                pair = checked_pair(pair)
            key, row = pair

            has_same_columns = False
            if key is None and type(row) is dict:
                names = tuple(row)
                if names == self.latest_names:
                    has_same_columns = True
                    self.latest_names = names

            if not has_same_columns:
                self.pack_held()
                self.add(key, row)
            elif self.held:
                self.hold(row)
            elif not self.needs_tags and are_plain(map(type, row.values())):
                cells += row.values()
            elif can_wait(map(type, row.values())):
                cells += row.values()
                self.needs_tags = True
            elif self.holds_records:
                self.hold(row)
            else:
                self.add(key, row)

            if cells and len(cells) >= self.max_cells:
                self.pack()

    def hold(self, row: Row) -> None:
        self.held.append(row)
        self.offsets.append(self.position.offset())
        if len(self.held) >= self.max_held:
            self.pack_held()

    def pack_held(self) -> None:
        if not self.held or not self.names:
            return

        rows = self.held
        offsets = self.offsets
        self.held = []
        self.offsets = []
        self.pack()

        width = len(self.names)
        cells = tagged_cells(rows, width) if len(rows) >= MIN_HELD_ROWS else None
        if cells is None:
            self.max_held = MIN_HELD_ROWS
            return self.add_each(rows, offsets)

        run = marshal.dumps((self.names, len(rows), cells), MARSHAL_VERSION)
        rows_per_frame = len(rows) * FRAME_BYTES // len(run)
        self.max_held = max(1, min(2 * len(rows), rows_per_frame, MAX_HELD_ROWS))
        self.append(run, width, len(rows))

    def add_each(self, rows: list[Row], offsets: list[int]) -> None:
        for row, offset in zip(rows, offsets):
            try:
                self.add(None, row)
            except UserError:
                self.position.piece_position = (offset, self.position.progress())
                raise

    def add(self, key: Any, value: Any) -> None:
        if self.needs_tags:
            self.pack()
        if type(value) is Whole:
            return self.add_table(value.table)

        try:
            is_row = key is None and type(value) is dict
            if self.has_types and is_row:
                uses_columns = self.prepare_columns(value)
                if uses_columns:
                    return self.add_to_columns(value)
            row = row_of(key, value)
        except (UnsupportedValue, RecursionError) as error:
            if isinstance(error, UnsupportedValue):
                problem = str(error)
            else:
                problem = "a value that contains itself, or that has hundreds of levels"
            culprit = value if key is None else (key, value)
            place = unsupported_column(value)
            raise UserError(
                f"cannot write {problem}, in {place}{shown(culprit)}; "
                "convert it first, for example to text, bytes or an array"
            ) from None

        if self.columns:
            self.flush()

        if tuple(row) != self.names:
            self.pack()
            self.set_names(tuple(row) or None)

        self.cells += row.values()
        if not row:
            run = self.marshalled_run(names=(), row_count=1)
            self.append(run, width=0, row_count=1)
            return

        originals = value.values() if type(value) is dict else [value]
        original_types = map(type, (key, *originals))
        if not IMMUTABLE.issuperset(original_types):
            self.pack()

    def set_names(self, names: tuple[str, ...] | None) -> None:
        self.names = names
        self.latest_names = names
        self.tagged_columns = []

    def prepare_columns(self, row: dict[Any, Any]) -> bool:
        """Returns whether the row belongs in `columns`, and starts new columns if it needs them."""
        if self.columns and list(row) == list(self.columns):
            return True

        if NON_ARRAY_TYPES.issuperset(map(type, row.values())):
            return False
        if not any(map(is_numeric_array, row.values())):
            return False
        name_types = set(map(type, row))
        if name_types != {str}:
            return False

        self.flush()
        self.set_names(None)
        self.columns = {name: [] for name in row}
        return True

    def add_to_columns(self, row: dict[str, Any]) -> None:
        cells = []
        for cell in row.values():
            if is_numeric_array(cell):
                cell = as_array(cell).copy()
            elif type(cell) not in PLAIN:
                cell = copied(cell)
            cells.append(cell)

        for column, cell in zip(self.columns.values(), cells):
            column.append(cell)

        self.bytes += estimated_bytes(row)
        self.n += 1
        if self.bytes > MAX_COLUMN_BYTES:
            self.flush()

    def add_table(self, table: Table) -> None:
        batches = libraries.batches_of(table, keeps_rows=True)
        if batches is None:
            self.write((None, row) for row in rows_of(table))
            return

        for batch in batches:
            self.write_table(batch)

    def pack(self) -> None:
        if not self.cells or not self.names:
            return

        width = len(self.names)
        row_count = len(self.cells) // width
        if self.needs_tags:
            run = self.tagged_run(self.names, row_count)
            self.needs_tags = False
        else:
            run = self.marshalled_run(self.names, row_count)
        self.append(run, width, row_count)

    def marshalled_run(self, names: tuple[str, ...], row_count: int) -> bytes:
        return marshal.dumps((names, row_count, self.cells), MARSHAL_VERSION)

    def tagged_run(self, names: tuple[str, ...], row_count: int) -> bytes:
        """Tags the cells and marshals them.

        Usually the same columns need tags as before, so the others are examined only if marshal
        rejects a cell. It rejects every type in `TAGGED_LATER` that needs a tag.
        """
        width = len(names)
        if self.tagged_columns:
            for index in self.tagged_columns:
                tag_column(self.cells, index, width)
            with contextlib.suppress(ValueError):
                return self.marshalled_run(names, row_count)

        known_columns = set(self.tagged_columns)
        for index in range(width):
            if index in known_columns:
                continue
            has_tags = tag_column(self.cells, index, width)
            if has_tags:
                self.tagged_columns.append(index)
        return self.marshalled_run(names, row_count)

    def append(self, run: bytes, width: int, row_count: int) -> None:
        self.packed += run
        rows_per_frame = row_count * FRAME_BYTES // len(run)
        self.max_cells = min(MAX_PACKED_ROWS, rows_per_frame) * width
        self.n += 1
        self.cells.clear()
        if len(self.packed) > FRAME_BYTES:
            self.send_packed()

    def send_packed(self) -> None:
        if self.packed:
            self.streams.write(Up.ROWS, self.packed)
            self.packed.clear()

    def flush(self) -> None:
        self.pack_held()
        self.pack()
        self.send_packed()

        if self.columns:
            columns = self.columns
            self.columns = {}
            self.bytes = 0
            first_column = next(iter(columns.values()))
            length = len(first_column)
            typed_columns = {name: encoded_column(cells) for name, cells in columns.items()}
            self.streams.write(Up.VIEW, encoded(length, typed_columns))


def tagged_cells(rows: list[Row], width: int) -> list[Any] | None:
    """The cells of rows with the same names. None if some must go through `packable`."""
    cells = list(chain.from_iterable(map(dict.values, rows)))
    for index in range(width):
        column = cells[index::width]
        tagged = with_tags_of_cells(column)
        if tagged is None:
            return None
        if tagged is not column:
            cells[index::width] = tagged
    return cells


def tag_column(cells: list[Any], index: int, width: int) -> bool:
    """Applies `packable` to one column of some rows, in place. Returns whether it has any tags."""
    column = cells[index::width]
    types = set(map(type, column))
    if types <= PLAIN:
        return False

    if types <= DATE_OR_NONE:
        cells[index::width] = with_tagged_dates(column)
    else:
        cells[index::width] = with_tags(column) or map(tagged_cell, column)
    return True


def tagged_cell(cell: Any) -> Any:
    # A tuple is a cell that `Rows.add` has already tagged.
    return cell if type(cell) is tuple else packable(cell)


def is_numeric_array(cell: Any) -> bool:
    if type(cell) in NON_ARRAY_TYPES or not is_array(cell):
        return False
    return as_array(cell).dtype.kind in NUMERIC_KINDS


def copied(cell: Any) -> Any:
    data = marshal.dumps(packable(cell), MARSHAL_VERSION)
    return marshal.loads(data)


def encoded_column(cells: list[Any]) -> object:
    """Encodes one column of a view.

    Each cell is an array, or has already gone through `packable`.
    """
    numbers = as_numbers(cells, stacks=False)
    if numbers:
        return tuple(numbers)
    return [packable(cell) if is_numeric_array(cell) else cell for cell in cells]


def unsupported_column(row: Any) -> str:
    """For a message: names the first column of a row that cannot be written, if there is one."""
    if type(row) is not dict:
        return ""

    for name, cell in row.items():
        try:
            packable(cell)
        except (UnsupportedValue, RecursionError):
            return f"the column {shown(name)} of "
    return ""


def row_of(key: Any, value: Any) -> Any:
    """Builds a row from a record's fields, preceded by the key if there is one.

    A non-record gives the columns `key` and `value`.
    """
    if type(value) is not dict and not is_record(value):
        return {"key": packable(key), "value": packable(value)}
    row = packable(value)
    if key is None:
        return row

    key = packable(key)
    has_other_key = row.get("key", key) != key
    if has_other_key:
        raise UnsupportedValue(
            "a key beside a record with another field 'key'; yield the record alone"
        )
    return {"key": key, **row}


class Pairs(Output):
    """Keys and values for a later step, or for the shuffle."""

    holds_records = True

    def __init__(self, streams: Streams, is_shuffled: bool = False) -> None:
        super().__init__(streams)
        self.is_shuffled = is_shuffled
        # Whether `write` checks that keys can be hashed.
        self.are_hashed = is_shuffled
        # Buffered keys and values, and their flush threshold, which starts small until their size
        # is known.
        self.items: list[Any] = []
        self.max_items = INITIAL_FRAME_ITEMS

    def write(self, pairs: Iterable[Any]) -> None:
        items = self.items
        max_items = self.max_items
        is_shuffled = self.is_shuffled
        for pair in pairs:
            if type(pair) is not tuple:
                pair = checked_pair(pair)
            key, value = pair

            if is_shuffled:
                # Fail on an unhashable key now, so that the error names the right record.
                hash(key)
            items.append(key)
            items.append(value)
            if len(items) > max_items:
                self.send()
                max_items = self.max_items

    def end_input_frame(self, length: int) -> None:
        # Serialise the pairs now, before a later call can change their objects.
        self.send()

    def flush(self) -> None:
        self.send()

    def send(self) -> None:
        items = self.items
        if not items:
            return

        payload = self.marshalled_without_pickles(items)
        if not payload:
            payload = marshal.dumps(marshallable_items(items, self.sorts), MARSHAL_VERSION)

        items_per_frame = len(items) * FRAME_BYTES // len(payload)
        self.max_items = min(MAX_FRAME_ITEMS, items_per_frame)
        self.n += len(items)
        items.clear()
        self.emit(payload)

    def marshalled_without_pickles(self, items: list[Any]) -> bytes | None:
        """Marshals alternating keys and values. Returns None if some must be converted first."""
        types = set(map(type, items))
        if types <= UNCHANGED:
            return marshal.dumps(items, MARSHAL_VERSION)

        are_tagged = try_add_tags(items)
        if are_tagged:
            return marshal.dumps(items, MARSHAL_VERSION)

        if bytes in types:
            return None
        if not self.are_hashed:
            keys = tuple(items[::2])
            if not is_hashable(keys):
                return None
        return marshalled(items)

    def emit(self, payload: bytes) -> None:
        kind = Up.SHUFFLED if self.is_shuffled else Up.PAIRS
        self.streams.write(kind, payload)


class Delivered(Pairs):
    """Pairs that are streamed to the calling program.

    They are flushed every `FLUSH_INTERVAL` seconds, because that program is waiting.
    """

    due = 0.0

    def write(self, pairs: Iterable[Any]) -> None:
        super().write(self.timed(pairs))

    def timed(self, pairs: Iterable[Any]) -> Iterator[Any]:
        for pair in pairs:
            yield pair
            if perf_counter() > self.due:
                self.send()

    def emit(self, payload: bytes) -> None:
        super().emit(payload)
        with self.streams.lock:
            self.streams.send()
        self.due = perf_counter() + FLUSH_INTERVAL


def try_add_tags(items: list[Any]) -> bool:
    """Tags alternating keys and values in place, so that marshal preserves them.

    Returns False if any needs to be pickled.
    """
    keys = with_tags(items[::2], containers={tuple})
    if keys is None:
        return False

    values = items[1::2]
    value_types = map(type, values)
    if bytes in value_types:
        return False

    tagged_values = with_tags(values)
    if tagged_values is None:
        return False

    items[::2] = keys
    items[1::2] = tagged_values
    return True


def marshallable_items(items: list[Any], sorts: bool = False) -> list[Any]:
    """Converts alternating keys and values to types that marshal preserves, pickling them where
    necessary.
    """

    def is_plain(value: Any) -> bool:
        if type(value) in UNCHANGED:
            return True
        return type(value) in (tuple, list, dict) and bool(marshalled(value))

    try:
        keys = items[::2]
        items[::2] = (encode_key(key, sorts) for key in keys)
        values = items[1::2]
        items[1::2] = (value if is_plain(value) else pickled([value]) for value in values)
    except UserError as error:
        error.has_record = False
        raise
    return items
