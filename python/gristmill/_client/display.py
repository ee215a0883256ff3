"""Lays out cells of text as a table, for a terminal or for Jupyter."""

from __future__ import annotations

import html
import sys
import unicodedata
from typing import Any, Sequence

# Maximum characters per cell.
WIDTH = 40
# What separates the columns of a table.
GAP = "  "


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


def cut(text: str, max_width: int) -> str:
    """Shortens a text that takes more than `max_width` columns of a terminal."""
    if width(text) <= max_width:
        return text

    kept = text
    while kept and width(kept) >= max_width:
        kept = kept[:-1]
    return kept + "…"


def as_text(cells: list[list[str]], header_rows: int = 1) -> str:
    columns = zip(*cells)
    widths = [max(map(width, column)) for column in columns]
    rule = ["-" * n for n in widths]

    lines = []
    for row in [*cells[:header_rows], rule, *cells[header_rows:]]:
        padded = [text + " " * (n - width(text)) for text, n in zip(row, widths)]
        lines.append(GAP.join(padded).rstrip())
    return "\n".join(lines)


def as_html(cells: list[list[str]]) -> str:
    markup = [list(map(html.escape, row)) for row in cells]
    return html_table(markup, header_rows=1)


def html_table(markup: Sequence[Sequence[str]], header_rows: int) -> str:
    """The cells are HTML already, so the caller must have escaped all text in them."""
    rows = []
    for number, row in enumerate(markup):
        tag = "th" if number == 0 else "td"
        content = "".join(f"<{tag}>{cell_markup}</{tag}>" for cell_markup in row)
        rows.append(f"<tr>{content}</tr>")

    header = "".join(rows[:header_rows])
    body = "".join(rows[header_rows:])
    # The CSS classes stop MathJax from treating dollar signs as math.
    attributes = 'class="tex2jax_ignore mathjax_ignore" style="white-space: pre"'
    return f"<table {attributes}><thead>{header}</thead><tbody>{body}</tbody></table>"


def has_kernel() -> bool:
    """Whether this interpreter is the kernel of a notebook."""
    ipython: Any = sys.modules.get("IPython")
    if not hasattr(ipython, "get_ipython"):
        return False
    return bool(getattr(ipython.get_ipython(), "kernel", None))
