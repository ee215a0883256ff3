"""Shows rows as a table, in a terminal or in Jupyter."""

from __future__ import annotations

import html
import sys
import unicodedata
from typing import Any, Sequence

from gristmill._codec.tables import as_row

# Maximum characters per cell.
WIDTH = 40


def cell(value: Any, most: int = WIDTH) -> str:
    """Formats a value on one line, with control characters escaped."""
    text = "".join(c if c.isprintable() else repr(c)[1:-1] for c in str(value)[: most + 1])
    return text if len(text) <= most else text[: most - 1] + "…"


def width(text: str) -> int:
    return sum(
        0 if unicodedata.combining(c) else 2 if unicodedata.east_asian_width(c) in "WF" else 1
        for c in text
    )


def table(records: Sequence[Any]) -> list[list[str]]:
    """The names of the columns, and then the cells of each record."""
    rows = [
        dict(enumerate(one)) if type(one) is tuple and len(one) != 2 else as_row(None, one)
        for one in records
    ]
    names = list(dict.fromkeys(name for row in rows for name in row))
    return [list(map(cell, names)), *([cell(row.get(name, "")) for name in names] for row in rows)]


def as_text(cells: list[list[str]]) -> str:
    widths = [max(map(width, column)) for column in zip(*cells)]
    lines = [cells[0], ["-" * n for n in widths], *cells[1:]]
    return "\n".join(
        "  ".join(text + " " * (n - width(text)) for text, n in zip(line, widths)).rstrip()
        for line in lines
    )


def as_html(cells: list[list[str]]) -> str:
    rows = (
        "".join(f"<{tag}>{html.escape(text)}</{tag}>" for text in row)
        for row, tag in zip(cells, ["th", *["td"] * len(cells)])
    )

    # The CSS classes stop MathJax from treating dollar signs as math.
    return (
        '<table class="tex2jax_ignore mathjax_ignore">'
        + "".join(f"<tr>{row}</tr>" for row in rows)
        + "</table>"
    )


def show(records: Sequence[Any], n: int) -> None:
    """Shows the first n records, and whether there are more."""
    cells = table(records[:n])
    more = f"(the first {n} records)" if len(records) > n else "" if records else "(no records)"
    text = "\n".join(filter(None, (as_text(cells).strip("\n"), more)))
    if getattr(getattr(sys.modules.get("IPython"), "get_ipython", lambda: None)(), "kernel", None):
        sys.modules["IPython.display"].display(
            {"text/plain": text, "text/html": as_html(cells) + more}, raw=True
        )
    else:
        print(text)
