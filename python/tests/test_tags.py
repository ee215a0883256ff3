"""Dates, times and Decimals travel as plain values do, and come back exactly as they were."""

from __future__ import annotations

import marshal
import math
import random
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from typing import Any

import gristmill as gm
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

ZONES = st.sampled_from([None, timezone.utc, timezone(timedelta(hours=1)), timezone(timedelta(0), "Z")])
SCALARS = st.one_of(
    st.none(),
    st.integers(),
    st.text(max_size=3),
    st.dates(),
    st.timedeltas(),
    st.decimals(),
    st.times(timezones=ZONES),
    st.datetimes(timezones=ZONES),
)
VALUES = st.recursive(
    SCALARS,
    lambda inner: st.lists(inner, max_size=3) | st.tuples(inner, inner, inner) | st.dictionaries(st.text(max_size=1), inner, max_size=3),
)


@settings(max_examples=150, deadline=None, derandomize=True)
@given(st.lists(VALUES, min_size=1, max_size=4), st.integers(1, 3))
@pytest.mark.slow
def test_tags_keep_values_exactly(values: list[Any], copies: int) -> None:
    from gristmill._codec import tags

    tagged = tags.with_tags(values * copies)
    assert tagged is None or repr(tags.loads(marshal.dumps(tagged, 2))) == repr(values * copies)


def test_common_values_are_not_pickled() -> None:
    from gristmill._codec import tags

    moments = [date.max, time(1), datetime.min, datetime.now(timezone.utc), timedelta(-1)]
    assert all(tags.with_tags([{"a": (one, None)}, {"a": (None, [one])}]) for one in [*moments, Decimal("-1.10"), Decimal("0E-8")])


class Exact(Decimal):
    """A subclass is pickled, and Python finds its place among the keys."""


class Day(date):
    pass


@pytest.mark.slow
def test_keys_with_and_without_tags_are_the_same() -> None:
    chance = random.Random(1)
    numbers = [Decimal(chance.randint(-(10**digits), 10**digits)).scaleb(-chance.randint(0, 30)) for digits in range(28) for _ in range(40)]
    numbers += [Decimal("0.5"), Decimal("-0.25"), Decimal(2**53) - Decimal("0.5"), Decimal("0.1") - 2**53]
    own = gm.from_list([(key, 1) for key in [*numbers, date.min, (date.max, Decimal("0.1"))]])
    others = gm.from_list([(key, 1) for key in [*map(Exact, numbers), Day(1, 1, 1), (Day(9999, 12, 31), Exact("0.10"))]])
    assert own.join(others).keys().distinct().count() == len(set(numbers)) + 2 == own.union(others).count_by_key().count()
    mixed = [*numbers, *map(float, numbers)]
    assert gm.from_list(numbers).union(gm.from_list(list(map(float, numbers)))).sort_by().collect() == sorted(mixed)


def test_tuples_of_numbers_are_added_item_by_item(place: str) -> None:
    triples = [(n * 2**58, n / 10, 1e100 * (-1) ** n + (n > 997)) for n in range(1000)]
    pairs = [("a", triple) for triple in triples] + [("b", (Decimal("0.10"), True))] * 1000
    wanted = {"a": (sum(n * 2**58 for n in range(1000)), *map(math.fsum, list(zip(*triples))[1:])), "b": (Decimal("100.00"), 1000)}
    assert repr(dict(sorted(gm.from_list(pairs).sum_by_key()))) == repr(wanted)
    with pytest.raises(ValueError, match="differ in their lengths"):
        gm.from_list([(1, (1, 2)), (1, (1, 2, 3))]).sum_by_key().count()


def test_rows_with_dates_may_change_their_columns(tmp_path: Path) -> None:
    day = date(2020, 1, 1)
    rows = [{"a": day}, {"a": day}, {"b": day}, {"b": day}]
    gm.from_list([rows]).flat_map(lambda rows: rows).write_parquet(tmp_path / "out")

    written = gm.read_parquet(tmp_path / "out").collect()
    assert written == [{"a": None, "b": None, **row} for row in rows]


def test_rows_are_tagged_as_their_single_cells_are() -> None:
    """Each column starts to need tags at another row, and then has missing values or other types."""
    from gristmill._codec.cells import packable
    from gristmill._task.frames import Up
    from gristmill._task.output import Rows
    from gristmill._task.position import Position
    from gristmill._worker.again import text_of_rows

    phases = [
        [date.min, date.max],
        [date(1969, 12, 31), None],
        [date(2020, 1, 1), datetime(2020, 1, 1), "text"],
        [Decimal("1.10"), Decimal("NaN"), None],
        [timedelta(-1), time(1), b"bytes"],
    ]
    chance = random.Random(1)
    rows = []
    for number in range(600):
        row = {}
        for index, cells in enumerate(phases):
            has_started = number % 300 > 40 * index
            row[f"{number // 450} {index}"] = chance.choice(cells) if has_started else number
        rows.append(row)

    frames = []

    class Streams:
        def write(self, kind: Up, payload: bytearray) -> None:
            frames.append(bytes(payload))

    output = Rows(Streams(), Position(""), has_types=True)
    output.write((None, row) for row in rows)
    output.flush()
    assert text_of_rows(b"".join(frames)).splitlines() == [repr(packable(row)) for row in rows]
