"""Sets of Python types, and a truncated `repr` for messages."""

from __future__ import annotations

from datetime import date, datetime, time, timedelta
from decimal import Decimal

from gristmill._script.masking import masked

# Types that marshal preserves. It silently turns some other types into bytes.
PLAIN: set[type] = {int, str, float, bool, bytes, type(None)}
IMMUTABLE: set[type] = PLAIN | {Decimal, date, datetime, time, timedelta}


def shown(value: object, max_length: int = 200) -> str:
    try:
        text = masked(repr(value))
    except Exception:  # Raised by a class of the job.
        text = object.__repr__(value)
    return text if len(text) <= max_length else text[:max_length] + "..."
