"""Shows rows as a table, in a terminal or in Jupyter."""

from __future__ import annotations

import html
import sys
import unicodedata
from typing import Any, Sequence

from gristmill._codec.tables import as_row

# Maximum characters per cell.
WIDTH = 40


def cell(value: Any, limit: int = WIDTH) -> str:
    """Formats a value on one line, with control characters escaped."""
    beginning = str(value)[: limit + 1]
    text = "".join(map(escaped, beginning))
    if len(text) <= limit:
        return text
    return text[: limit - 1] + "…"


def escaped(character: str) -> str:
    if character.isprintable():
        return character
    quoted = repr(character)
    return quoted[1:-1]


def width(text: str) -> int:
    columns = 0
    for character in text:
        if not unicodedata.combining(character):
            is_wide = unicodedata.east_asian_width(character) in ("W", "F")
            columns += 2 if is_wide else 1
    return columns


def table(records: Sequence[Any]) -> list[list[str]]:
    """The names of the columns, and then the cells of each record."""
    rows: list[Any] = []
    for record in records:
        if type(record) is tuple and len(record) != 2:
            rows.append(dict(enumerate(record)))
        else:
            rows.append(as_row(columns=None, record=record))

    names: dict[Any, None] = {}
    for row in rows:
        names.update(dict.fromkeys(row))

    cells = [[cell(name) for name in names]]
    for row in rows:
        cells.append([cell(row.get(name, "")) for name in names])
    return cells


def as_text(cells: list[list[str]]) -> str:
    columns = zip(*cells)
    widths = [max(map(width, column)) for column in columns]
    header, *body = cells
    rule = ["-" * n for n in widths]

    lines = []
    for row in [header, rule, *body]:
        padded = [text + " " * (n - width(text)) for text, n in zip(row, widths)]
        lines.append("  ".join(padded).rstrip())
    return "\n".join(lines)


def as_html(cells: list[list[str]]) -> str:
    rows = []
    for number, row in enumerate(cells):
        tag = "th" if number == 0 else "td"
        content = "".join(f"<{tag}>{html.escape(text)}</{tag}>" for text in row)
        rows.append(f"<tr>{content}</tr>")

    # The CSS classes stop MathJax from treating dollar signs as math.
    return '<table class="tex2jax_ignore mathjax_ignore">' + "".join(rows) + "</table>"


def has_kernel() -> bool:
    """Whether this interpreter is the kernel of a notebook."""
    ipython: Any = sys.modules.get("IPython")
    if not hasattr(ipython, "get_ipython"):
        return False
    return bool(getattr(ipython.get_ipython(), "kernel", None))


def show(records: Sequence[Any], n: int) -> None:
    """Shows the first n records, and whether there are more."""
    cells = table(records[:n])
    if len(records) > n:
        footer = f"(the first {n} records)"
    elif not records:
        footer = "(no records)"
    else:
        footer = ""

    paragraphs = (as_text(cells).strip("\n"), footer)
    text = "\n".join(paragraph for paragraph in paragraphs if paragraph)

    if has_kernel():
        formats = {"text/plain": text, "text/html": as_html(cells) + footer}
        sys.modules["IPython.display"].display(formats, raw=True)
    else:
        print(text)
