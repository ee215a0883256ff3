"""A plan knows its columns: they are decided once for a step, and functions can declare them."""

from __future__ import annotations

import inspect
import json
import os
import subprocess
import sys
import textwrap
import threading
from pathlib import Path
from typing import Any, Callable, Iterator, List, Optional

import gristmill as gm
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from gristmill._plan import actions, probing

OLD = [{"n": 1}, {"n": 2}]
NEW = [{"n": 3, "shop": "mill", "price": 1.5}]
OPTIONS = [{}, {"retries": 1}, {"on_error": "skip"}, {"interpreters": 1}, {"concurrency": 2}]


def uneven(kind: str, folder: str = ".") -> gm.Dataset[Any]:
    """A source in which only the last file, or the last row, has `shop` and `price`."""
    if kind == "list":
        return gm.from_list(OLD + NEW, parts=2)

    path = Path(folder, kind)
    path.mkdir(exist_ok=True)
    for number, rows in enumerate([OLD, NEW]):
        if kind == "parquet":
            pq.write_table(pa.Table.from_pylist(rows), path / f"{number}.parquet")
        else:
            (path / f"{number}.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    return getattr(gm, f"read_{kind}")(str(path))


def refuse(_: Any) -> Any:
    raise AssertionError("a function was called")


def refuse_n(row: Any) -> Any:
    raise AssertionError(row["n"])


@pytest.fixture(params=["parquet", "json", "list"])
def sales(request: pytest.FixtureRequest) -> gm.Dataset[Any]:
    return uneven(request.param)


# Columns of sources.


@pytest.mark.all_cases
def test_a_column_that_only_some_rows_have_can_be_named(sales: gm.Dataset[Any]) -> None:
    assert sales.select("shop").collect() == [{"shop": None}, {"shop": None}, {"shop": "mill"}]
    assert sales.drop("shop", "price").collect() == [{"n": 1}, {"n": 2}, {"n": 3}]
    assert [row.get("at") for row in sales.rename({"shop": "at"})] == [None, None, "mill"]
    assert [row["n"] for row in sales.sort_by("price", reverse=True)] == [3, 1, 2]
    assert sales.distinct("shop").count() == 2
    assert sales.group_by("shop").map_groups(lambda rows: [len(rows)]).collect() == [2, 1]
    assert sales.max("price")["n"] == 3
    assert sales.to_arrow(["shop"]).to_pydict() == {"shop": [None, None, "mill"]}
    assert sales.join(gm.from_list([{"shop": "mill"}]), on="shop").count() == 1


def test_a_row_function_sees_only_the_fields_of_its_row(sales: gm.Dataset[Any]) -> None:
    counted = sales.with_column("fields", len).select("fields", "shop")
    assert [row["fields"] for row in counted] == [1, 1, 3]


@pytest.mark.slow
@pytest.mark.parametrize("format_", ["pyarrow", "pandas", "polars"])
def test_all_frames_have_the_same_columns_and_types(sales: gm.Dataset[Any], format_: str) -> None:
    pytest.importorskip(format_)

    def types_of(frame: Any) -> list[str]:
        return [str(dict(frame.dtypes) if format_ == "pandas" else frame.schema)]

    batches = sales.map_batches(types_of, format=format_, size=1).collect()
    groups = sales.group_by("n").map_groups(types_of, format=format_).collect()
    assert len(batches) == len(groups) == 3
    assert len({*batches, *groups}) == 1 and "price" in batches[0]


def test_a_rare_field_is_found_beyond_the_sample(place: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(probing, "SAMPLE_RECORDS", 1)
    sales = uneven("json", place)
    assert sales.select("shop").take(1) == [{"shop": None}]
    assert sales.with_column("n", lambda frame: frame["price"].isna(), format="pandas").select("n").collect() == [
        {"n": True},
        {"n": True},
        {"n": False},
    ]


def test_the_suffix_of_a_join_does_not_depend_on_the_left_row(sales: gm.Dataset[Any]) -> None:
    owners = gm.from_list([{"n": n, "shop": f"of {n}"} for n in (1, 3)])
    joined = sales.join(owners, on="n").sort_by("n")
    assert [(row.get("shop"), row["shop_right"]) for row in joined] == [(None, "of 1"), ("mill", "of 3")]


@pytest.fixture
def one_job(monkeypatch: pytest.MonkeyPatch) -> None:
    """No results are stored to find their columns, as in an action with `only_new` or `detach`."""
    monkeypatch.setattr(actions.Action, "may_add_jobs", lambda *_: False)


class Shop(str):
    """A value that only pickle can store."""


def with_shop(row: Any) -> bool:
    if row["n"] == 3:
        row.update(shop="mill")
    return True


# Left sides whose columns the plan does not know. Only the row with n = 3 has a `shop`.
UNDECLARED: dict[str, Callable[[], gm.Dataset[Any]]] = {
    "map": lambda: uneven("json").map(dict),
    "tables": lambda: gm.from_list(OLD + NEW, parts=3).map_batches(lambda rows: pa.Table.from_pylist(rows)),
    "pickled": lambda: gm.from_list([*OLD, {"n": 3, "shop": Shop("mill")}], parts=3),
    "changed": lambda: gm.from_list([*OLD, {"n": 3}], parts=3).filter(with_shop),
}


@pytest.mark.slow
@pytest.mark.parametrize("kind", UNDECLARED)
def test_the_suffix_of_a_join_follows_from_all_left_rows(kind: str, one_job: None) -> None:
    owners = [{"n": n, "shop": f"of {n}"} for n in (1, 3)]
    left = UNDECLARED[kind]()
    with_rows = left.left_join(gm.from_list(owners), on="n")
    with_table = left.join(gm.from_list(pa.Table.from_pylist(owners)), on="n")
    for joined in (with_rows, with_table):
        shops = {row["n"]: (row.get("shop"), row["shop_right"]) for row in joined if row["n"] != 2}
        assert shops == {1: (None, "of 1"), 3: ("mill", "of 3")}


def test_a_join_refuses_a_suffixed_name_that_another_left_row_has(one_job: None) -> None:
    left = gm.from_list([{"n": 1, "shop": "mill"}, {"n": 2, "shop_right": "barn"}]).map(dict)
    with pytest.raises(ValueError, match="two columns 'shop_right'"):
        left.join(gm.from_list([{"n": 1, "shop": "farm"}]), on="n").collect()


@pytest.mark.slow
def test_a_shuffle_finds_the_columns_that_a_function_has_made(place: str) -> None:
    def made(n: int) -> dict[str, Any]:
        gm.counter("calls", "made")
        return (OLD + NEW)[n]

    sales = gm.from_list(range(3), parts=3).map(made)
    owners = gm.from_list([1, 3]).map(lambda n: {"n": n, "shop": f"of {n}"})
    joined = sales.join(owners, on="n").sort_by("n")
    assert [(row.get("shop"), row["shop_right"]) for row in joined] == [(None, "of 1"), ("mill", "of 3")]
    assert joined.counters == {"calls:made": 3}

    widths = sales.group_by("n").map_groups(lambda batch: [batch.num_columns], format="pyarrow")
    assert widths.collect() == [3, 3, 3]


@pytest.mark.slow
def test_a_checkpoint_changes_no_frame_and_repeats_no_call() -> None:
    def logged(row: Any) -> Any:
        with open("calls", "a") as log:
            log.write(".")
        return dict(row)

    sales = uneven("json").map(logged, version="1")
    widths = sales.group_by("n").map_groups(lambda batch: [batch.num_columns], format="pyarrow")
    for _ in range(2):
        with gm.local(checkpoint="saved"):
            assert widths.collect() == [3, 3, 3]
    assert Path("calls").read_text() == "..."


def test_a_union_has_the_columns_that_only_a_function_has_made() -> None:
    made = gm.from_list([1]).map(lambda n: {"made": n, "n": n})
    both = made.union(uneven("parquet"))
    assert both.select("made").collect() == [{"made": 1}, *[{"made": None}] * 3]
    assert both.filter(lambda row: row["n"] < 3).to_arrow().schema.names == ["made", "n", "shop", "price"]
    assert both.map_batches(lambda batch: [batch.num_columns], format="pyarrow", size=1).collect() == [4] * 4
    with pytest.raises(KeyError, match="'maid' not found"):
        both.select("maid").collect()


@pytest.mark.parametrize("how", ["join", "full_join"])
def test_a_table_keeps_its_types_in_a_join_with_uneven_rows(how: str, capsys: pytest.CaptureFixture[str]) -> None:
    rows = [{"n": 1, "price": 1}, {"n": 2, "price": 1.5, "at": {"x": 1}}, {"n": 3, "price": 2, "at": {"y": 2}}, {"n": 4, "price": 3}]
    table = pa.table({"n": [1, 2, 3, 4], "small": pa.array([1, 2, None, 4], pa.int8())})
    joined = getattr(gm.from_list(table), how)(gm.from_list(rows, parts=1), on="n").cache().sort_by("n")
    assert joined.to_arrow()["small"].type == pa.int8()
    assert repr([{name: row[name] for name in row if name != "small"} for row in joined]) == repr(rows)
    assert "loses their types" not in capsys.readouterr().err


@pytest.mark.slow
def test_a_filtered_union_keeps_the_types_of_a_table_without_rows() -> None:
    table = pa.table({"small": pa.array([1], pa.int8())})
    both = gm.from_list(table).union(gm.from_list(OLD))
    assert both.filter(lambda row: "n" in row).to_arrow()["small"].type == pa.int8()


@pytest.mark.slow
def test_a_reader_names_columns_that_only_some_files_have(place: str) -> None:
    uneven("parquet", place)
    shops = gm.read_parquet(f"{place}/parquet", ["shop"])
    assert shops.collect() == [{"shop": None}, {"shop": None}, {"shop": "mill"}]
    assert set(shops.map_batches(lambda batch: [str(batch.schema.types[0])], format="pyarrow")) == {"string"}
    assert gm.read_parquet(f"{place}/parquet", filters=[("price", ">", 1)]).collect() == NEW
    assert gm.read_parquet(f"{place}/parquet", ["n"], filters=[("shop", "in", [None])]).collect() == OLD
    with pytest.raises(gm.JobError, match="no column shpo"):
        gm.read_parquet(f"{place}/parquet", ["shpo"]).collect()


def test_a_side_without_rows_keeps_its_columns(sales: gm.Dataset[Any]) -> None:
    Path("header.csv").write_text("n,shop,price\n")
    Path("empty.jsonl").write_text("")
    sides = [sales.filter(lambda row: False), gm.read_csv("header.csv"), gm.read_json("empty.jsonl", ["n", "shop", "price"])]
    for side in sides:
        assert gm.from_list([{"n": 1}]).left_join(side, on="n").collect() == [{"n": 1, "shop": None, "price": None}]


def test_a_filtered_table_keeps_the_columns_of_all_files() -> None:
    old = uneven("parquet").filter(lambda row: row["n"] < 3)
    schema = pa.schema({"n": pa.int64(), "shop": pa.string(), "price": pa.float64()})
    assert old.to_arrow().schema == old.schema() == schema
    assert old.cache().count() == 2
    assert old.write_parquet("old").output.schema() == schema


def test_a_cache_knows_the_columns_of_a_function() -> None:
    made = gm.from_list(range(3), parts=3).map(lambda n: (OLD + NEW)[n])
    with pytest.raises(KeyError, match="column 'shop' not found"):
        made.select("shop").collect()
    assert made.cache().select("shop").collect() == [{"shop": None}, {"shop": None}, {"shop": "mill"}]


def test_a_column_over_batches_leaves_the_cells_of_json() -> None:
    Path("in.jsonl").write_text('{"n": 1, "tags": {"a": 1}}\n{"n": 2.5, "tags": {"b": 1}, "note": "x"}\n')
    rows = gm.read_json("in.jsonl")
    doubled = rows.with_column("twice", lambda frame: frame["n"] * 2, format="pandas").drop("twice")
    assert repr(doubled.collect()) == repr(rows.collect())


@pytest.mark.parametrize("format_", ["numpy", "pyarrow"])
def test_a_column_without_a_type_does_no_harm_if_it_is_not_read(format_: str) -> None:
    rows = gm.from_list([{"x": 0.5, "odd": "a"}, {"x": None, "odd": 1.5}], parts=1)
    assert rows.map_batches(lambda batch: {"x": batch["x"]}, format=format_).collect() == [{"x": 0.5}, {"x": None}]
    assert rows.with_column("x", lambda batch: batch["x"], format=format_).collect() == rows.collect()


def test_distinct_tells_nanoseconds_apart() -> None:
    pq.write_table(pa.table({"at": pa.array([1000, 1001, 1001], pa.timestamp("ns"))}), "ticks.parquet")
    assert gm.read_parquet("ticks.parquet").distinct().count() == 2


def test_a_pipe_is_not_read_for_its_columns() -> None:
    os.mkfifo("pipe")
    writer = threading.Thread(target=Path("pipe").write_text, args=['{"n": 1, "m": 2}\n'], daemon=True)
    writer.start()
    assert gm.read_json("pipe").select("n").collect() == [{"n": 1}]


# No function is called.

MISSPELT: dict[str, Callable[[gm.Dataset[Any]], Any]] = {
    "select": lambda data: data.select("shpo").collect(),
    "drop": lambda data: data.drop("shpo").collect(),
    "rename": lambda data: data.rename({"shpo": "at"}).collect(),
    "sort_by": lambda data: data.cache().sort_by("shpo").collect(),
    "distinct": lambda data: data.limit(2).distinct("shpo").collect(),
    "group_by": lambda data: data.group_by("shpo").map_groups(refuse).collect(),
    "join": lambda data: data.join(data, on="shpo").collect(),
    "top": lambda data: data.top(1, "shpo"),
    "writer": lambda data: data.write_csv("out", ["shpo"]),
    "reads": lambda data: data.filter(refuse, reads=["shpo"]).collect(),
}


@pytest.mark.parametrize("name", MISSPELT)
def test_a_misspelt_column_fails_before_any_call(sales: gm.Dataset[Any], name: str) -> None:
    labelled = sales.with_column("label", refuse_n)
    with pytest.raises(KeyError, match="column 'shpo' not found; the columns are 'n', 'shop', 'price', 'label'"):
        MISSPELT[name](labelled)


def test_schema_calls_no_function_whose_columns_are_known(sales: gm.Dataset[Any]) -> None:
    labelled = sales.filter(refuse_n).with_column("label", refuse, reads=["shop"], returns=List[str]).drop("price")
    assert labelled.schema() == pa.schema({"n": pa.int64(), "shop": pa.string(), "label": pa.list_(pa.string())})
    assert sales.map(refuse, returns={"score": pa.float32()}).schema() == pa.schema({"score": pa.float32()})


def test_building_and_explaining_read_nothing(capsys: pytest.CaptureFixture[str]) -> None:
    missing = gm.read_parquet("missing").with_column("text", lambda row: json.dumps(row)).sort_by("text")
    missing.explain()
    assert "needs whole rows, because it passes the row to json.dumps" in capsys.readouterr().out


# Declarations.


class Names:
    def __call__(self, row: Any) -> str:
        return repr(row)


@pytest.mark.slow
@pytest.mark.parametrize("options", OPTIONS, ids=str)
def test_a_function_gets_only_what_it_reads(place: str, options: dict[str, Any]) -> None:
    expected = ["{'shop': None}", "{'shop': None}", "{'shop': 'mill'}"]
    for kind in ("parquet", "json"):
        sales = uneven(kind, place)
        named = sales.with_column("seen", Names, reads="shop", **options).to_arrow()
        assert named.select(["n", "seen"]).to_pydict() == {"n": [1, 2, 3], "seen": expected}
        assert sales.map(repr, reads=["shop"], **options).collect() == expected

        names = sales.map_batches(lambda batch: batch.schema.names, format="pyarrow", size=1, reads=["price", "n"], **options)
        assert sorted(names) == ["n"] * 3 + ["price"] * 3


def test_a_declared_column_that_a_result_lacks_is_named() -> None:
    with pytest.raises(KeyError, match="column 'm' not found; the columns are 'n'"):
        gm.from_list([1]).map(lambda n: {"n": n}).filter(bool, reads=["m"]).collect()


class Divide:
    def __call__(self, row: Any) -> float:
        return 1 / (row["n"] - 3)


@pytest.mark.slow
@pytest.mark.parametrize("options", OPTIONS, ids=str)
def test_an_error_has_the_whole_row_of_a_narrow_call(options: dict[str, Any]) -> None:
    sales = uneven("parquet")
    for data in (sales.with_column("x", Divide, **options), sales.map(Divide(), reads=["n"], **options).map(lambda x: {"x": x})):
        if "on_error" in options:
            assert data.write_json("out", overwrite=True).skipped.first()["record"] == NEW[0]
            continue

        with pytest.raises(ZeroDivisionError) as caught:
            data.write_json("out", overwrite=True)
        assert caught.value.record == NEW[0]


def test_a_checkpoint_reuses_calls_by_the_columns_that_they_read() -> None:
    def drawn(other: str) -> list[Any]:
        pq.write_table(pa.table({"n": [1, 2], "other": [other] * 2}), "in.parquet")
        with gm.local(checkpoint="kept"):
            rows = gm.read_parquet("in.parquet").with_column("drawn", lambda _: os.urandom(4), reads=["n"], version="1")
            return rows.to_arrow().to_pylist()

    first = drawn("a")
    assert drawn("bb") == [{**row, "other": "bb"} for row in first]


@pytest.mark.parametrize("format_", [None, "list", "pandas"])
def test_returns_fixes_the_type_of_a_column(sales: gm.Dataset[Any], format_: str | None) -> None:
    def constant(value: Any, returns: Any, data: gm.Dataset[Any] = sales) -> gm.Dataset[Any]:
        function = (lambda batch: [value] * len(batch)) if format_ else (lambda row: value)
        return data.with_column("x", function, format=format_, returns=returns)

    assert constant(None, Optional[str]).to_arrow()["x"].type == pa.string()
    assert constant(1, pa.int8()).sort_by("n").write_parquet("out").output.to_arrow()["x"].type == pa.int8()
    assert constant(1, int, sales.filter(lambda row: False)).to_arrow()["x"].type == pa.int64()
    assert constant(1, float).map(lambda row: repr(row["x"])).collect() == ["1.0"] * 3
    with pytest.raises(ValueError, match="column 'x' does not fit the type int64"):
        constant(1.5, int).collect()


def pieces(row: Any) -> Iterator[dict[str, Any]]:
    yield {"n": row["n"]}


@pytest.mark.slow
@pytest.mark.parametrize("size", [0, 3])
def test_returns_gives_new_rows_their_columns(size: int) -> None:
    schema = pa.schema({"tag": pa.string(), "n": pa.int16()})
    rows = gm.from_list([{"n": n} for n in range(size)])
    for data in (
        rows.map(dict, returns=schema),
        rows.flat_map(pieces, returns={"tag": str, "n": pa.int16()}),
        rows.map_batches(lambda frame: frame, format="pandas", returns=schema),
        rows.group_by("n").map_groups(list, returns=schema),
    ):
        assert data.to_arrow() == pa.table({"tag": [None] * size, "n": range(size)}, schema=schema)


def test_wrong_declarations_are_named() -> None:
    rows = gm.from_list([{"n": 1}])
    with pytest.raises(ValueError, match="returned the column 'n', which returns does not declare"):
        rows.map(dict, returns={"m": int}).collect()
    with pytest.raises(TypeError, match="returns cannot take <class 'set'>"):
        rows.with_column("x", len, returns=set)
    with pytest.raises(TypeError, match="takes the type of each column"):
        rows.map(dict, returns=str)
    with pytest.raises(TypeError, match="filter makes none"):
        rows.filter(len, returns=bool)
    with pytest.raises(TypeError, match="reads takes the names of columns"):
        rows.filter(len, reads=[0])


def test_options_are_keyword_parameters_with_their_defaults() -> None:
    def defaults(method: Any) -> dict[str, Any]:
        parameters = inspect.signature(method).parameters.values()
        return {parameter.name: parameter.default for parameter in parameters if parameter.kind is parameter.KEYWORD_ONLY}

    rows = gm.from_list([{"n": 1}])
    assert list(defaults(rows.map)) == list(gm.Options.__annotations__)
    assert rows.map(len, **defaults(rows.map)).collect() == [1]
    assert rows.join(rows, "n", **defaults(rows.join)).collect() == [{"n": 1}]
    assert rows.write_text("text", **defaults(rows.write_text)).output.count() == 1
    assert rows.write_json("json", **defaults(rows.write_json)).output.collect() == [{"n": 1}]


@pytest.mark.slow
def test_jupyter_completes_options() -> None:
    code = """
        import gristmill as gm
        from IPython.core.completer import provisionalcompleter
        from IPython.core.interactiveshell import InteractiveShell

        shell = InteractiveShell.instance(user_ns={"rows": gm.from_list([])})
        line = "rows.with_column('x', len, re"
        with provisionalcompleter():
            print(*(completion.text for completion in shell.Completer.completions(line, len(line))))
    """
    variables = {**os.environ, "IPYTHONDIR": "ipython"}
    printed = subprocess.check_output([sys.executable, "-c", textwrap.dedent(code)], text=True, env=variables)
    assert {"reads=", "returns=", "retries="} <= set(printed.split())


COLUMN = "n"


def test_a_name_that_another_function_rebinds_is_no_constant() -> None:
    def rebind(row: Any) -> bool:
        global COLUMN
        COLUMN = "price"
        return bool(row["n"])

    with gm.in_process(), pytest.MonkeyPatch.context() as patch:
        patch.setitem(globals(), "COLUMN", "n")
        prices = uneven("parquet").filter(rebind).with_column("x", lambda row: row.get(COLUMN))
        assert prices.to_arrow()["x"].to_pylist() == [None, None, 1.5]
