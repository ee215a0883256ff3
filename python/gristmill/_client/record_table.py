"""The table that `show` makes of some records: as text that fits a terminal, and as HTML."""

from __future__ import annotations

import html
import shutil
import sys
import textwrap
from typing import Any, Mapping, Sequence

from gristmill._client import cell_texts, display, images
from gristmill._client.value_types import common_name, type_name
from gristmill._codec.tables import as_row

# For a terminal that reports no width.
DEFAULT_WIDTH = 80
# Cells are cut down to this width before any column is left out.
MIN_CELL_WIDTH = 20
# Maximum columns of HTML, which a notebook can scroll.
MAX_HTML_COLUMNS = 100
# Once the pictures of a table have this many characters, further images are shown as text.
MAX_PICTURE_TEXT = 4 << 20
# The rows of names and of types.
HEADER_ROWS = 2


class RecordTable:
    """The first `n` records. A further record says that there are more.

    A column that `known_types` lacks gets the type of its values. An absent field is left blank.
    """

    def __init__(self, records: Sequence[Any], n: int, known_types: Mapping[str, str]) -> None:
        self.rows = [row_of(record) for record in records[:n]]
        self.known_types = known_types

        names: dict[Any, None] = {}
        for row in self.rows or [known_types]:
            names.update(dict.fromkeys(row))
        self.names = list(names)

        self.notes = []
        if len(records) > n:
            self.notes.append(f"the first {n} records")
        elif not records:
            self.notes.append("no records")

    def type_of(self, name: Any) -> str:
        if name in self.known_types:
            return self.known_types[name]
        return common_name({type_name(row.get(name)) for row in self.rows})

    def texts_of(self, name: Any) -> list[str]:
        """A column, with its header."""
        texts = [display.cell(name), display.cell(self.type_of(name))]
        for row in self.rows:
            texts.append(cell_texts.text_of(row[name]) if name in row else "")
        return texts

    def footer(self, shown_columns: int) -> str:
        notes = list(self.notes)
        left_out = len(self.names) - shown_columns
        if left_out:
            verb = "is" if left_out == 1 else "are"
            notes.append(f"{left_out} of {len(self.names)} columns {verb} left out")
        return f"({'; '.join(notes)})" if notes else ""

    def as_text(self, max_width: int) -> str:
        # No more columns than these can fit, so the others need no text.
        candidates = outermost(self.names, max_width)
        columns = [self.texts_of(name) for name in candidates]
        widths = [max(map(display.width, column)) for column in columns]
        count, cell_width = layout_of(widths, max_width)

        shown = []
        for column in outermost(columns, count):
            shown.append([display.cut(text, cell_width) for text in column])
        if count < len(self.names):
            shown.insert(left_count(count), ["…"] * (HEADER_ROWS + len(self.rows)))

        lines = []
        if shown:
            table = display.as_text([list(row) for row in zip(*shown)], HEADER_ROWS)
            lines = [display.cut(line, max_width) for line in table.split("\n")]
        lines += textwrap.wrap(self.footer(count), max_width)
        return "\n".join(lines)

    def as_html(self) -> str:
        names = outermost(self.names, MAX_HTML_COLUMNS)
        columns = [list(map(html.escape, self.texts_of(name))) for name in names]

        picture_text = 0
        for number, row in enumerate(self.rows, HEADER_ROWS):
            for name, column in zip(names, columns):
                if picture_text >= MAX_PICTURE_TEXT:
                    break
                picture = images.as_html(row.get(name))
                if picture:
                    column[number] = picture
                    picture_text += len(picture)

        if len(names) < len(self.names):
            columns.insert(left_count(len(names)), ["…"] * (HEADER_ROWS + len(self.rows)))
        table = display.html_table(list(zip(*columns)), HEADER_ROWS)
        return table + self.footer(len(names))

    def show(self) -> None:
        text = self.as_text(shutil.get_terminal_size().columns or DEFAULT_WIDTH)
        if display.has_kernel():
            formats = {"text/plain": text, "text/html": self.as_html()}
            sys.modules["IPython.display"].display(formats, raw=True)
        else:
            print(text)


def row_of(record: Any) -> Any:
    if type(record) is tuple and len(record) != 2:
        return dict(enumerate(record))
    return as_row(columns=None, record=record)


def left_count(count: int) -> int:
    """How many of `count` shown columns come before the gap."""
    return (count + 1) // 2


def outermost(items: list[Any], count: int) -> list[Any]:
    """At most `count` items, from both ends."""
    if len(items) <= count:
        return items

    left = left_count(count)
    right_start = len(items) - (count - left)
    return items[:left] + items[right_start:]


def layout_of(widths: list[int], max_width: int) -> tuple[int, int]:
    """The most columns that fit, and then the greatest width to which their cells are cut."""

    def fits(count: int, cell_width: int) -> bool:
        shown = [min(width, cell_width) for width in outermost(widths, count)]
        if count < len(widths):
            shown.append(display.width("…"))
        return sum(shown) + len(display.GAP) * (len(shown) - 1) <= max_width

    count = len(widths)
    while count > 1 and not fits(count, MIN_CELL_WIDTH):
        count -= 1

    cell_width = display.WIDTH
    while cell_width > 1 and not fits(count, cell_width):
        cell_width -= 1
    return count, cell_width
