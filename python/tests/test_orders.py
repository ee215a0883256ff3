"""Numbers and dates in CSV without types, and ordered categories, are ordered by their meaning. pandas gives the right orders."""

from __future__ import annotations

import os
import random
import threading
from pathlib import Path
from typing import Any, Callable

import gristmill as gm
import pandas as pd
import pyarrow as pa
import pyarrow.dataset as ds
import pyarrow.parquet as pq
import pytest
from conftest import chance_for
from gristmill._codec.readings import Reading, parser_of
from gristmill._plan import inspection, matching, orders

LEVELS = ["low", "medium", "high"]


def csv_of(cells: list[str], name: str = "in.csv", **options: Any) -> gm.Dataset[Any]:
    Path(name).write_text("n,x\n" + "".join(f'{n},"{cell}"\n' for n, cell in enumerate(cells)))
    return gm.read_csv(name, **options)


def column(data: Any, name: str = "x") -> list[Any]:
    return [row[name] for row in data]


def levels_of(cells: list[Any], categories: list[Any] = LEVELS) -> pd.DataFrame:
    return pd.DataFrame({"n": range(len(cells)), "x": pd.Categorical(cells, categories, ordered=True)})


def check_order(data: gm.Dataset[Any], ascending: list[Any]) -> None:
    """Each operation with an order must agree with these distinct cells."""
    assert column(data.sort_by("x")) == ascending
    assert column(data.sort_by(["x"], reverse=[True]).take(2)) == ascending[::-1][:2]
    assert column(data.top(2, "x")) == ascending[::-1][:2]
    assert column([data.min("x"), data.max(["x"])]) == [ascending[0], ascending[-1]]
    assert data.agg(least=("x", "min"), most=("x", "max")) == {"least": ascending[0], "most": ascending[-1]}
    assert column(data.group_by("x").agg(rows="count")) == ascending
    assert column(data.group_by("x").map_groups(lambda rows: rows)) == ascending


@pytest.mark.parametrize(
    "ascending",
    [
        ["-20", "-3", "9", "16", "100"],
        ["-1e3", "0.5", "+2", "007", " 10.25"],
        ["9007199254740992", "9007199254740993", "10000000000000000000000"],
        ["950", "1,200.5", "1,000,000"],
        ["2,5", "10,25", "1.200,5"],
        ["31.12.2025", "2.1.2026", "01.02.2026"],
        ["12/31/2025", "1/2/2026 9:05 AM", "1/2/2026 1:05 PM"],
        ["31/12/99", "02/01/26", "01/02/26"],
        ["2026/9/30", "2026/10/1", "2026/10/10"],
        ["2026-9-30", "2026-10-2", "2026-10-10"],
        ["9-Dec-2025", "1 Jan 2026", "01-APR-26"],
        ["Dec 9, 2025", "January 1, 2026", "Apr 1, 2026"],
        ["2026-03-01T12:00+05:00", "2026-03-01T08:00Z", "2026-03-01T07:00:00.5-03:00"],
        ["9:05", "10:30", "10:30:01"],
        # These are text.
        ["10", "9", "9a"],
        ["1.10.0", "1.2.10", "1.2.9"],
        ["2025-12-31", "2026-01-02", "2026-02-01"],
    ],
)
def test_csv_is_ordered_by_the_meaning_of_its_cells(ascending: list[str]) -> None:
    data = csv_of(ascending[1:] + ascending[:1])
    assert column(data.sort_by("x")) == ascending
    assert data.agg(least=("x", "min"), most=("x", "max")) == {"least": ascending[0], "most": ascending[-1]}


@pytest.mark.slow
def test_the_order_is_the_same_in_each_place(place: str) -> None:
    check_order(csv_of(["16", "100", "9"], f"{place}/in.csv"), ["9", "16", "100"])
    check_order(gm.from_list(levels_of(["high", "low", "medium"])), LEVELS)


def test_a_declared_type_decides() -> None:
    cells = ["9", "16", "100"]
    for data in (csv_of(cells, types={"x": str}), csv_of(cells, types=str), csv_of(cells).cast({"x": str})):
        assert column(data.sort_by("x")) == sorted(cells)
    assert column(csv_of(cells).sort_by(lambda row: row["x"])) == sorted(cells)
    assert column(csv_of(cells, types={"n": int}).sort_by("x", reverse=True)) == cells[::-1]
    assert column(csv_of(["010", "9"], types="infer").sort_by("x")) == ["9", "010"]


@pytest.mark.parametrize("last, least", [("3", "2"), ("003", "2"), ("n/a?", "10")])
def test_all_cells_decide_and_not_a_sample(last: str, least: str) -> None:
    data = csv_of(["10", "2"] * inspection.SAMPLE_ROWS + [last])
    assert data.agg(least=("x", "min"))["least"] == least


def test_missing_numbers_are_left_out_and_sort_first() -> None:
    data = csv_of(["16", "", "100", "NA", "9"])
    assert column(data.sort_by("x")) == ["", "NA", "9", "16", "100"]
    assert column(data.top(9, "x")) == ["100", "16", "9"]
    assert data.agg(least=("x", "min"), sum=("x", "sum")) == {"least": "9", "sum": 125}
    assert csv_of(["NA", "-"]).agg(most=("x", "max")) == {"most": "NA"}


def test_describe_has_the_statistics_of_pandas() -> None:
    Path("in.csv").write_text("item,sold,day\nrye,9,01/02/2026\noats,16.5,02/01/2026\nwheat,100,02/01/2026\n")
    item, sold, day = gm.read_csv("in.csv").describe()
    wanted = pd.read_csv("in.csv")["sold"]
    assert (sold["min"], sold["max"]) == ("9", "100")
    assert (sold["mean"], sold["std"]) == pytest.approx((wanted.mean(), wanted.std()))
    assert (item["min"], item["mean"]) == ("oats", None)
    assert gm.read_csv("in.csv").filter(len).describe().collect()[1] == sold
    assert (day["count"], day["min"], day["max"]) == (3, None, None)


@pytest.mark.parametrize("cells, advice", [(["01/02/2026", "02/01/2026"], "%d/%m/%Y"), (["1,200", "950"], "thousands=")])
def test_text_with_two_meanings_is_refused(cells: list[str], advice: str) -> None:
    data = csv_of(cells)
    for action in (lambda: data.sort_by("x").write_json("out"), lambda: data.max("x"), lambda: data.agg(most=("x", "max"))):
        with pytest.raises(ValueError, match=f"'x' is text that can be read as .*{advice}"):
            action()
    assert not Path("out").exists()
    assert data.group_by("x").agg(rows="count").count() == 2


def test_a_pipe_is_read_once() -> None:
    os.mkfifo("pipe")
    writer = threading.Thread(target=Path("pipe").write_text, args=("x\n16\n100\n9\n",), daemon=True)
    writer.start()
    assert column(gm.read_csv("pipe").sort_by("x")) == ["9", "16", "100"]


def test_a_cache_needs_no_files() -> None:
    data = csv_of(["16", "100", "9"]).cache()
    data.count()
    os.remove("in.csv")
    check_order(data, ["9", "16", "100"])


def test_numbers_of_csv_are_ordered_among_those_of_a_union() -> None:
    data = csv_of(["100", "9"]).union(gm.from_list([{"x": 16}]))
    assert column(data.sort_by("x")) == ["9", 16, "100"]
    assert column(data.top(2, "x")) == ["100", 16]


SOURCES: dict[str, Callable[[pd.DataFrame], gm.Dataset[Any]]] = {
    "parquet": lambda frame: frame.to_parquet("in.parquet") or gm.read_parquet("in.parquet"),
    "frame": gm.from_list,
    "dataset": lambda frame: frame.to_parquet("in.parquet") or gm.read_dataset(ds.dataset("in.parquet")),
    "map_batches": lambda frame: gm.from_list(frame).map_batches(lambda batch: batch, format="pandas"),
    "cut": lambda frame: gm.from_list(pd.DataFrame({"code": frame["x"].cat.codes})).with_column(
        "x", lambda batch: pd.cut(batch["code"], [-1, 0, 1, 2], labels=LEVELS), format="pandas"
    ),
}


@pytest.mark.parametrize("source", ["parquet", *(pytest.param(name, marks=pytest.mark.slow) for name in ("dataset", "cut"))])
def test_categories_keep_their_order(source: str) -> None:
    check_order(SOURCES[source](levels_of(["high", "low", "medium"])), LEVELS)


@pytest.mark.slow
def test_categories_that_a_function_makes_keep_their_order() -> None:
    rows = gm.from_list([{"size": 500}, {"size": 5}, {"size": 50}])
    levels = rows.with_column("x", lambda frame: pd.cut(frame["size"], [0, 10, 100, 1000], labels=LEVELS), format="pandas")
    assert column(levels.sort_by("x")) == LEVELS


@pytest.mark.slow
def test_categories_keep_their_order_through_a_function_of_rows() -> None:
    data = gm.from_list(levels_of(["high", "low", "medium"]))
    copied = data.map(lambda row: {**row, "y": 1})
    assert copied.agg(most=("x", "max")) == {"most": "high"}
    assert column(copied.cache().sort_by("x")) == LEVELS
    assert column(data.with_column("x", lambda row: len(row["x"])).top(3, "x")) == [6, 4, 3]


def test_parquet_keeps_no_order_of_numbers() -> None:
    levels_of([1, 3, 2], [3, 2, 1]).to_parquet("in.parquet")
    assert column(gm.read_parquet("in.parquet").sort_by("x")) == list(pd.read_parquet("in.parquet")["x"].sort_values())


@pytest.mark.slow
def test_filters_follow_the_order_of_categories() -> None:
    frame = levels_of(["high", "low", None, "medium"])
    frame.to_parquet("in.parquet", row_group_size=1)
    for sign in ("<", "<=", ">", ">="):
        data = gm.read_parquet("in.parquet", ["n"], filters=[("x", sign, "medium"), ("n", ">=", 0)])
        assert column(data, "n") == list(frame.query(f"x {sign} 'medium'")["n"])
    assert gm.read_parquet("in.parquet", filters=[("x", "<", "high")]).max("x")["x"] == "medium"
    assert gm.read_parquet("in.parquet", filters=[("x", "<", "low")]).count() == 0
    with pytest.raises(ValueError, match="'odd', which is not among its ordered categories"):
        gm.read_parquet("in.parquet", filters=[("x", "<", "odd")]).count()


@pytest.mark.slow
def test_ordering_categories_keeps_the_types() -> None:
    table = pa.Table.from_pandas(levels_of(["high", None, "low"]).astype({"n": "int8"}))
    data = gm.from_list(table)
    assert data.sort_by("x").to_arrow().equals(table.take([1, 2, 0]))
    totals = data.group_by("x").agg(n=("n", "min"), most=("x", "max")).to_arrow()
    assert totals.to_pydict() == {"x": [None, "low", "high"], "n": [1, 2, 0], "most": [None, "low", "high"]}
    assert totals["n"].type == pa.int8()
    assert [row["max"] for row in data.describe()] == ["2", "high"]


@pytest.mark.slow
def test_a_cache_of_totals_keeps_the_order_of_categories() -> None:
    totals = gm.from_list(levels_of(["high", "low", "medium"])).group_by("x").agg(rows="count").cache()
    totals.count()
    assert column(totals.sort_by("x", reverse=True)) == LEVELS[::-1]


def test_different_categories_are_merged_or_refused() -> None:
    def read(*dictionaries: list[str]) -> gm.Dataset[Any]:
        for n, categories in enumerate(dictionaries):
            pq.write_table(pa.Table.from_pandas(levels_of(categories, categories)), f"{n}.parquet")
        return gm.read_parquet([f"{n}.parquet" for n in range(len(dictionaries))])

    assert column(read(["medium", "high"], ["low", "medium"]).sort_by("x")) == ["low", "medium", "medium", "high"]
    with pytest.raises(ValueError, match="different ordered categories.*conflict.*cast"):
        read(["low", "high"], ["high", "low"]).max("x")
    with pytest.raises(ValueError, match="do not say which of them comes first"):
        read(["low", "high"], ["low", "medium"]).sort_by("x").collect()
    assert read(["low", "high"], ["high", "low"]).cast({"x": str}).max("x")["x"] == "low"
    with pytest.raises(ValueError, match="'odd' is not among the ordered categories"):
        read(LEVELS).union(gm.from_list([{"x": "odd"}])).sort_by("x").collect()


# Each takes and gives the columns n and x: first for a Dataset, and then for pandas.
STEPS: dict[str, tuple[Callable[[Any], Any], Callable[[Any], Any]]] = {
    "filter": (lambda d: d.filter(lambda row: int(row["n"]) % 3), lambda f: f[f.n % 3 != 0]),
    "rename": (lambda d: d.rename({"x": "n", "n": "x"}).select("x", "n").rename({"x": "n", "n": "x"}), lambda f: f),
    "with_column": (lambda d: d.with_column("y", lambda row: row["x"]).drop("y"), lambda f: f),
    "cache": (lambda d: d.cache(), lambda f: f),
    "shuffle": (lambda d: d.shuffle(1), lambda f: f),
    "limit": (lambda d: d.sort_by("n").limit(20), lambda f: f.sort_values("n").head(20)),
    "union": (lambda d: d.union(d).distinct("n"), lambda f: f),
    "agg": (lambda d: d.group_by("n").agg(x=("x", "max")), lambda f: f),
    "groups": (lambda d: d.group_by("x").agg(n=("n", "min")), lambda f: f.sort_values("n").drop_duplicates("x")),
    "right side": (lambda d: d.select("n").with_column("x", lambda _: 0).join(d, "n").drop("x").rename({"x_right": "x"}), lambda f: f),
    "semi join": (lambda d: d.join(gm.from_list([{"n": n} for n in range(0, 150, 2)]), "n", how="semi"), lambda f: f[f.n % 2 == 0]),
    "row index": (lambda d: d.with_row_index("i").drop("i"), lambda f: f),
}


@pytest.mark.slow
@pytest.mark.parametrize("case", range(6))
def test_random_programs_agree_with_pandas(case: int) -> None:
    chance = chance_for(f"orders {case}")
    size = chance.choice([7, 150])
    if case % 2:
        categories = chance.sample(["ant", "bee", "cow", "doe", "elk"], 5)
        frame = levels_of(chance.choices(categories, k=size), categories)
        data = SOURCES[chance.choice(["parquet", "frame", "map_batches"])](frame)
    else:
        data = csv_of([str(chance.choice([chance.randint(-20, 200), chance.randint(0, 99) + 0.5])) for _ in range(size)])
        frame = pd.read_csv("in.csv")

    steps = chance.sample(list(STEPS), 3)
    for step in steps:
        on_dataset, on_frame = STEPS[step]
        data = on_dataset(data)
        frame = on_frame(frame)

    wanted = list(frame.sort_values(["x", "n"], ascending=[False, True])["n"])
    assert list(map(int, column(data.sort_by(["x", "n"], reverse=[True, False]), "n"))) == wanted, steps
    if wanted:
        least = data.agg(least=("x", "min"))["least"]
        assert (least if case % 2 else float(least)) == frame["x"].min(), steps


def test_no_text_breaks_a_parser_and_dates_agree_with_strftime() -> None:
    chance = random.Random(1)
    readings = [*orders.CANDIDATES, *(Reading(layout, kind) for kind, layouts in matching.LAYOUTS.items() for layout in layouts)]
    parsers = list(map(parser_of, readings))
    pieces = ["0", "1", "12", "31", "99", "0001", "9999", "2026", *"-/.,: +eTZ", "Mar", "PM", "inf", "²", "٣"]
    for _ in range(1500):
        text = "".join(chance.choices(pieces, k=chance.randint(1, 9)))
        for parse in parsers:
            try:
                assert not isinstance(parse(text), str)
            except ValueError:
                pass

    formats = {"31.03.2026": "%d.%m.%Y %H:%M:%S", "03/31/2026": "%m/%d/%Y %I:%M:%S %p", "1 Mar 2026": "%d-%b-%y %H:%M:%S"}
    for _ in range(200):
        moment = pd.Timestamp(chance.randrange(2**31), unit="s").to_pydatetime()
        for layout, format_ in formats.items():
            assert parser_of(Reading(layout))(moment.strftime(format_)) == moment
