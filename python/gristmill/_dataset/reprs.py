"""How a Dataset and a Result look when they are printed, and as the value of a notebook's cell."""

from __future__ import annotations

from typing import Any, Mapping

from gristmill._client import display
from gristmill._dataset.known_columns import KnownColumns

# Maximum columns that are named in one line, and in HTML.
MAX_TEXT_COLUMNS = 20
MAX_HTML_COLUMNS = 100
# Maximum characters of a path or of the counters, in HTML.
MAX_FACT_WIDTH = 200
ADVICE = "show() prints its first records"


def remainder_of(known: KnownColumns, max_columns: int) -> str:
    """Says which columns are not among the first `max_columns`."""
    remainder = ""
    if len(known.types) > max_columns:
        remainder += f", and {len(known.types) - max_columns} more"
    if not known.is_complete:
        remainder += ", and maybe others"
    return remainder


def first_columns(known: KnownColumns, max_columns: int) -> list[tuple[str, str]]:
    columns = list(known.types.items())[:max_columns]
    return [(display.cell(name), display.cell(type_name)) for name, type_name in columns]


def dataset_text(known: KnownColumns) -> str:
    if not known.types:
        return f"<Dataset whose columns are not known yet; {ADVICE}>"

    columns = first_columns(known, MAX_TEXT_COLUMNS)
    listed = ", ".join(f"{name}: {type_name}" for name, type_name in columns)
    return f"<Dataset with the columns {listed}{remainder_of(known, MAX_TEXT_COLUMNS)}; {ADVICE}>"


def dataset_html(known: KnownColumns) -> str:
    if not known.types:
        return f"<p>A Dataset whose columns are not known yet; {ADVICE}.</p>"

    names, type_names = zip(*first_columns(known, MAX_HTML_COLUMNS))
    table = display.as_html([list(names), list(type_names)])
    remainder = remainder_of(known, MAX_HTML_COLUMNS)
    return f"{table}<p>A Dataset with these columns{remainder}; {ADVICE}.</p>"


def result_text(facts: Mapping[str, Any]) -> str:
    listed = ", ".join(f"{name}={value!r}" for name, value in facts.items())
    return f"Result({listed})"


def result_html(facts: Mapping[str, Any]) -> str:
    values = [f"{value:,}" if isinstance(value, int) else value for value in facts.values()]
    cells = [display.cell(value, MAX_FACT_WIDTH) for value in values]
    return display.as_html([list(facts), cells])
