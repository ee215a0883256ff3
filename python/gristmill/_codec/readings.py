"""Reads cells by their meaning, for orders and for the keys of joins. No user sees the results.

A cell of CSV is text unless its column has a type, but "100" is still greater than "9". Likewise
"high" is greater than "low" among ordered categories. `_plan/orders.py` and `_plan/matching.py`
choose a column's reading.
"""

from __future__ import annotations

import functools
import re
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from typing import Any, Callable, NamedTuple

from gristmill._codec.keys import as_tuples

Read = Callable[[Any], Any]

# The texts with which programs export a missing number or date.
MISSING = frozenset(("", "NA", "N/A", "n/a", "#N/A", "NULL", "null", "None", "\\N", "-", "?"))
# Longer cells are text. Python refuses integers of some thousand digits.
MAX_LENGTH = 300
# Floats hold all integers up to this one exactly.
MAX_EXACT_INT = 2**53
# As in `strptime`, a year of two digits from this one on is in the 20th century.
FIRST_OLD_YEAR = 69

PLAIN_NUMBER = r"(\d+\.?\d*|\.\d+)([eE][+-]?\d+)?|nan|NaN|inf|Inf|Infinity"
# The pattern of each layout of numbers, and the changes that make such a number plain.
NUMBER_LAYOUTS = {
    "1234.5": (rf"[+-]?({PLAIN_NUMBER})", {}),
    "1,234.5": (rf"[+-]?({PLAIN_NUMBER}|[1-9]\d{{0,2}}(,\d{{3}})+(\.\d+)?)", {",": ""}),
    "1.234,5": (r"[+-]?(\d+|[1-9]\d{0,2}(\.\d{3})+)(,\d+)?", {".": "", ",": "."}),
    # As `types="infer"` reads numbers: a needless zero makes a code.
    "unpadded": (rf"-?(?!0\d)({PLAIN_NUMBER})", {}),
}

MONTH_NAMES = (
    "january february march april may june july august september october november december"
)
MONTHS = {
    spelling: number
    for number, name in enumerate(MONTH_NAMES.split(), 1)
    for spelling in (name, name[:3])
}
DAY = r"(?P<day>\d\d?)"
MONTH = r"(?P<month>\d\d?)"
NAMED_MONTH = r"(?P<month>[a-z]{3,9})"
YEAR = r"(?P<year>\d{4})"
SHORT_YEAR = r"(?P<year>\d{4}|\d\d)"
CLOCK = (
    r"(?P<hour>\d\d?):(?P<minute>\d\d)(:(?P<second>\d\d)(\.(?P<fraction>\d{1,6})0*)?)?"
    r" ?(?P<half>[ap]m)?"
)
ZONE = r" ?(?P<zone>z|utc|(?P<sign>[+-])(?P<hours>\d\d):?(?P<minutes>\d\d)?)"
ANY_CLOCK = rf"((t|,? ){CLOCK}({ZONE})?)?"
# Cells with a year of two digits must not look like the version 1.2.10.
DATE_LAYOUTS = {
    "2026-03-01": rf"{YEAR}-{MONTH}-{DAY}{ANY_CLOCK}",
    "2026-03-01 10:30+01:00": rf"{YEAR}-{MONTH}-{DAY}[t ]{CLOCK}{ZONE}",
    "2026-3-1": rf"{YEAR}-(?!0){MONTH}-(?!0){DAY}{ANY_CLOCK}",
    "2026/03/01": rf"{YEAR}/{MONTH}/{DAY}{ANY_CLOCK}",
    "31.03.2026": rf"(?=\d\d\.\d\d\.|.*\.\d{{4}}){DAY}\.{MONTH}\.{SHORT_YEAR}{ANY_CLOCK}",
    "31/03/2026": rf"(?=.*(/|-\d{{4}})){DAY}[/-]{MONTH}[/-]{SHORT_YEAR}{ANY_CLOCK}",
    "03/31/2026": rf"(?=.*(/|-\d{{4}})){MONTH}[/-]{DAY}[/-]{SHORT_YEAR}{ANY_CLOCK}",
    "1 Mar 2026": rf"{DAY}[ /-]{NAMED_MONTH}[ /-]{SHORT_YEAR}{ANY_CLOCK}",
    "Mar 1, 2026": rf"{NAMED_MONTH} {DAY},? {YEAR}{ANY_CLOCK}",
}
BOOLEANS = {"true": True, "false": False, "1": True, "0": False}


class Reading(NamedTuple):
    """How the cells of a column are read."""

    # A key of `NUMBER_LAYOUTS` or `DATE_LAYOUTS`, or "clock", "bool", "UUID" or "categories".
    # "text" gives the text of other values, and "nothing" always gives None.
    layout: str
    # The kind of key that a cell must be, as in `key_kinds.py`. Empty for any that can be ordered.
    kind: str = ""
    categories: tuple[Any, ...] = ()
    # Whether a cell may be none of the categories, because a function may have changed it.
    is_lenient: bool = False


def parser_of(reading: Reading) -> Read:
    """A function that parses a text, or raises a ValueError. It gives None for a missing value."""
    layout = reading.layout
    parse: Read
    if layout in NUMBER_LAYOUTS:
        parse = number_parser(layout, reading.kind)
    elif layout in DATE_LAYOUTS:
        pattern = re.compile(DATE_LAYOUTS[layout], re.ASCII | re.IGNORECASE)
        parse = functools.partial(parse_moment, pattern, reading.kind)
    else:
        parse = {"clock": parse_clock, "bool": parse_bool, "UUID": parse_uuid}[layout]

    def parse_cell(text: str) -> Any:
        text = text.strip()
        if text in MISSING:
            return None
        if len(text) > MAX_LENGTH:
            raise ValueError(text)
        return parse(text)

    return parse_cell


def reader_of(reading: Reading) -> Read:
    """A function that gives a cell's meaning. A text that it cannot parse stays as it is."""
    if reading.layout == "categories":
        return rank_reader(reading.categories, reading.is_lenient)
    if reading.layout == "text":
        return lambda cell: None if cell is None else str(cell)
    if reading.layout == "nothing":
        return lambda _: None

    parse = parser_of(reading)
    orders_moments = reading.layout in DATE_LAYOUTS and not reading.kind

    def read(cell: Any) -> Any:
        if type(cell) is not str:
            return in_utc(cell) if orders_moments and isinstance(cell, date) else cell
        try:
            return parse(cell)
        except ValueError:
            return cell

    return read


def rank_reader(categories: tuple[Any, ...], is_lenient: bool) -> Read:
    ranks = {as_tuples(category): rank for rank, category in enumerate(categories)}

    def read(cell: Any) -> Any:
        if cell is None:
            return None
        rank = ranks.get(cell if type(cell) is str else as_tuples(cell))
        if rank is None and is_lenient:
            return cell
        if rank is None:
            raise ValueError(
                f"{cell!r} is not among the ordered categories of its column; "
                "to compare their text, cast the column to str"
            )
        return rank

    return read


def matched(pattern: re.Pattern[str], text: str) -> re.Match[str]:
    match = pattern.fullmatch(text)
    if not match:
        raise ValueError(text)
    return match


def number_parser(layout: str, kind: str) -> Read:
    expression, changes = NUMBER_LAYOUTS[layout]
    pattern = re.compile(expression, re.ASCII)
    table = str.maketrans(changes)

    def parse(text: str) -> Any:
        matched(pattern, text)
        if changes:
            text = text.translate(table)
        if kind == "Decimal":
            return Decimal(text)

        number = int(text) if text.lstrip("+-").isdigit() else float(text)
        # A column with one type of numbers can stay in a table.
        if kind == "float" and abs(number) <= MAX_EXACT_INT:
            return float(number)
        if kind == "int" and isinstance(number, float) and number.is_integer():
            exact = Decimal(text)
            return int(exact) if exact == exact.to_integral_value() else exact
        return number

    return parse


def parse_moment(pattern: re.Pattern[str], kind: str, text: str) -> date:
    match = matched(pattern, text)
    year = int(match["year"])
    if len(match["year"]) == 2:
        year += 1900 if year >= FIRST_OLD_YEAR else 2000
    month = MONTHS.get(match["month"].lower()) or int(match["month"])
    day = date(year, month, int(match["day"]))

    has_clock = match["hour"] is not None
    if kind == "date" and not has_clock:
        return day

    clock = clock_in(match) if has_clock else time()
    moment = datetime.combine(day, clock, zone_in(match))
    if not kind:
        return in_utc(moment)
    if kind != ("datetime with a zone" if moment.tzinfo else "datetime"):
        raise ValueError(text)
    return moment


def clock_in(match: re.Match[str]) -> time:
    hour = int(match["hour"])
    if match["half"]:
        is_afternoon = match["half"].lower() == "pm"
        hour = hour % 12 + 12 * is_afternoon
    microsecond = int((match["fraction"] or "").ljust(6, "0"))
    return time(hour, int(match["minute"]), int(match["second"] or 0), microsecond)


def zone_in(match: re.Match[str]) -> timezone | None:
    if not match["zone"]:
        return None
    offset = timedelta(hours=int(match["hours"] or 0), minutes=int(match["minutes"] or 0))
    return timezone(-offset if match["sign"] == "-" else offset)


def in_utc(moment: date) -> datetime:
    """A time without a zone, which can be compared with that of any other date or time."""
    if not isinstance(moment, datetime):
        return datetime.combine(moment, time())
    try:
        return moment.replace(tzinfo=None) - (moment.utcoffset() or timedelta())
    except OverflowError:
        return datetime.min if moment.year == 1 else datetime.max


def parse_clock(text: str) -> time:
    return clock_in(matched(re.compile(CLOCK, re.ASCII | re.IGNORECASE), text))


def parse_bool(text: str) -> bool:
    if text.lower() not in BOOLEANS:
        raise ValueError(text)
    return BOOLEANS[text.lower()]


def parse_uuid(text: str) -> Any:
    # Importing it takes milliseconds.
    import uuid

    return uuid.UUID(text)
