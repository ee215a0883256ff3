"""`returns` takes the annotations that people write. pydantic checks the values, and pyarrow builds the expected columns."""

from __future__ import annotations

import dataclasses
import enum
import random
import sys
import typing
import uuid
from datetime import date, datetime, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from typing import Any, Callable, Dict, FrozenSet, List, Literal, Mapping, NamedTuple, Optional, Sequence, Set, Tuple, Union

import gristmill as gm
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pydantic
import pytest
from conftest import chance_for
from typing_extensions import Annotated, NotRequired, TypedDict

pytestmark = [pytest.mark.filterwarnings("error::gristmill.GristmillWarning"), pytest.mark.all_cases]
NOON = datetime(2026, 1, 1, 12, tzinfo=timezone(timedelta(hours=2)))
ZONED = pa.timestamp("us", "+02:00")


class Mood(enum.Enum):
    GLAD = "glad"


class Case(NamedTuple):
    annotation: Any
    type: pa.DataType
    value: Any
    # The value in a form that pyarrow takes.
    plain: Any


def leaf(annotation: Any, type_: pa.DataType, value: Any) -> Case:
    return Case(annotation, type_, value, value)


LEAVES = [
    leaf(int, pa.int64(), 7),
    leaf(str, pa.string(), "rye"),
    leaf(bool, pa.bool_(), False),
    leaf(bytes, pa.binary(), b"\xff"),
    leaf(Union[int, float], pa.float64(), 2),
    leaf(date, pa.date32(), date(2026, 3, 1)),
    leaf(datetime, pa.timestamp("us"), datetime(2026, 3, 1, 10, 30)),
    leaf(datetime, ZONED, NOON),
    leaf(timedelta, pa.duration("us"), timedelta(hours=1)),
    leaf(Decimal, pa.decimal128(38, 18), Decimal("2.50")),
    leaf(Literal["a", "b"], pa.string(), "b"),
    leaf(Annotated[int, pydantic.Field(gt=0)], pa.int64(), 3),
    Case(Mood, pa.string(), Mood.GLAD, "glad"),
    Case(Path, pa.string(), Path("a/b"), "a/b"),
]


def record_case(chance: random.Random, fields: dict[str, Case]) -> Case:
    annotations = {name: case.annotation for name, case in fields.items()}
    make_class: Callable[[], Any] = chance.choice(
        [
            lambda: TypedDict("Record", annotations),
            lambda: NamedTuple("Record", list(annotations.items())),
            lambda: dataclasses.make_dataclass("Record", list(annotations.items())),
            lambda: pydantic.create_model("Record", **{name: (annotation, ...) for name, annotation in annotations.items()}),
        ]
    )
    cls = make_class()
    type_ = pa.struct({name: case.type for name, case in fields.items()})
    return Case(cls, type_, cls(**{name: case.value for name, case in fields.items()}), {name: case.plain for name, case in fields.items()})


def random_case(chance: random.Random, depth: int) -> Case:
    if not depth:
        return chance.choice(LEAVES)

    item = random_case(chance, chance.randrange(depth))
    other = random_case(chance, chance.randrange(depth))
    count = chance.randint(1, 2)
    listed = pa.list_(item.type)
    keys = ["k", "l"][:count]
    mapping = (pa.map_(pa.string(), item.type), dict.fromkeys(keys, item.value), [(key, item.plain) for key in keys])
    cases = [
        item._replace(annotation=Optional[item.annotation]),
        Case(chance.choice([List, Sequence])[item.annotation], listed, [item.value] * count, [item.plain] * count),
        Case(List[Optional[item.annotation]], listed, [None, item.value], [None, item.plain]),
        Case(Tuple[item.annotation, ...], listed, (item.value,) * count, [item.plain] * count),
        Case(chance.choice([Dict, Mapping])[str, item.annotation], *mapping),
        Case(Dict[int, item.annotation], pa.map_(pa.int64(), item.type), {5: item.value}, [(5, item.plain)]),
        Case(chance.choice([Set, FrozenSet])[int], pa.list_(pa.int64()), frozenset({9, 1}), [1, 9]),
        Case(Tuple[float, Set[str]], pa.struct({"_1": pa.float64(), "_2": pa.list_(pa.string())}), (1.5, {"a"}), (1.5, ["a"])),
        *(record_case(chance, {"first": item, "second": other}) for _ in range(3)),
    ]
    return chance.choice(cases)


@pytest.mark.slow
def test_random_annotations_give_the_columns_that_pyarrow_builds() -> None:
    chance = chance_for("annotations")
    with gm.in_process():
        for _ in range(24):
            case = random_case(chance, depth=3)
            pydantic.TypeAdapter(case.annotation).validate_python(case.value)
            rows = gm.from_list(chance.choice([list, pa.Table.from_pylist])([{"n": 0}, {"n": 1}]), parts=chance.randint(1, 2))
            cells = [None, case.value]
            ways = [
                rows.with_column("x", lambda row, cells=cells: cells[row["n"]], returns=case.annotation),
                rows.with_column("x", lambda rows, cells=cells: [cells[row["n"]] for row in rows], format="list", returns=case.annotation),
                rows.map(lambda row, cells=cells: {"x": cells[row["n"]]}, returns={"x": case.annotation}),
                rows.map_batches(lambda rows, cells=cells: {"x": [cells[row["n"]] for row in rows]}, returns={"x": case.annotation}),
            ]
            way = chance.randrange(len(ways))
            results = ways[way] if chance.random() < 0.7 else ways[way].write_parquet("out", overwrite=True).output
            column = results.to_arrow()["x"]
            expected = pa.array([None, case.plain], case.type)
            assert (column.type, column.to_pylist()) == (expected.type, expected.to_pylist()), (way, case)


class Size(TypedDict):
    words: int
    unit: NotRequired[Optional[Mood]]


@dataclasses.dataclass
class Node:
    children: List[Node]


@dataclasses.dataclass
class Boxed(typing.Generic[typing.AnyStr]):
    content: typing.AnyStr
    count: typing.ClassVar[int] = 0


def type_of(annotation: Any) -> pa.DataType:
    return gm.from_list(pa.table({"n": [1]})).with_column("x", lambda row: None, returns=annotation).schema().field("x").type


@pytest.mark.each_version
def test_annotations_have_the_types_of_their_values() -> None:
    size = pa.struct({"words": pa.int64(), "unit": pa.string()})
    cases = [
        (Size, size),
        ("List[Size]", pa.list_(size)),
        (List["Size"], pa.list_(size)),
        (Boxed[bytes], pa.struct({"content": pa.binary()})),
        (typing.NewType("Id", int), pa.int64()),
        (Tuple[int, int], pa.list_(pa.int64())),
        (typing.Counter[str], pa.map_(pa.string(), pa.int64())),
        (Annotated[int, pa.int8()], pa.int8()),
        (List[np.float32], pa.list_(pa.float32())),
        (pydantic.AwareDatetime, pa.timestamp("us", "UTC")),
        (pydantic.HttpUrl, pa.string()),
        (pydantic.condecimal(max_digits=9, decimal_places=2), pa.decimal128(9, 2)),
        (pydantic.RootModel[List[str]], pa.list_(pa.string())),
    ]
    if sys.version_info >= (3, 10):
        cases += [(dict[str, int | None], pa.map_(pa.string(), pa.int64())), ("list[str] | None", pa.list_(pa.string()))]
    if hasattr(pa, "uuid"):
        cases += [(uuid.UUID, pa.uuid())]
    for annotation, expected in cases:
        assert type_of(annotation) == expected, annotation

    for annotation, message in [
        (Node, "contains itself"),
        (Union[int, str], "one type"),
        (Dict[str, Any], "Any"),
        (list, "list"),
        ("Nil", "Nil"),
    ]:
        with pytest.raises(TypeError, match=message):
            type_of(annotation)


def test_a_declared_dictionary_stays_a_dictionary() -> None:
    counts = [{"rye": 1}, {"oats": None}]
    rows = gm.from_list(pa.table({"n": [0, 1]}), parts=1)
    returns = List[Dict[str, int]]
    with gm.in_process():
        for data in (
            rows.with_column("x", lambda row: [counts[row["n"]]], returns=returns),
            *(
                rows.with_column("x", lambda rows: [[counts[row["n"]]] for row in rows], format="list", size=n, returns=returns)
                for n in (1, 2)
            ),
        ):
            expected = [{"n": 0, "x": counts[:1]}, {"n": 1, "x": counts[1:]}]
            assert data.collect() == data.write_json("out", overwrite=True).output.collect() == expected


def test_a_class_declares_the_columns_of_records() -> None:
    rows = gm.from_list([1])
    with gm.in_process():
        for data in (rows.map(lambda n: {"words": n}, returns=Size), rows.flat_map(lambda n: [{"words": n}], returns=List[Size])):
            assert data.collect() == [{"words": 1, "unit": None}]


@pytest.mark.parametrize(
    "annotation, value, message",
    [(Dict[str, int], {"a": 1.5}, "does not fit"), (Size, {"lines": 1}, "'lines'"), (List[Size], "ab", "does not fit")],
)
def test_a_nested_value_that_does_not_fit_is_refused(annotation: Any, value: Any, message: str) -> None:
    with gm.in_process(), pytest.raises(ValueError, match=message):
        gm.from_list([{}]).with_column("x", lambda _: value, returns=annotation).collect()


def test_a_declared_time_keeps_its_zone_through_later_operations() -> None:
    rows = gm.from_list(pa.table({"n": [0, 1, 2]}), parts=3).filter(lambda row: row["n"] < 2)
    timed = rows.with_column("at", lambda row: NOON if row["n"] else None, returns=datetime)
    with gm.in_process():
        timed.write_parquet("out")
        tables = [
            pq.read_table("out"),
            timed.sort_by("n").to_arrow(),
            timed.map_batches(lambda frame: frame, format="pandas").to_arrow(),
            timed.group_by("n").agg(at=("at", "max")).to_arrow(),
            rows.join(timed, on="n").sort_by("n").to_arrow(),
        ]
    assert [table["at"].to_pylist() for table in tables] == [[None, NOON]] * len(tables)
