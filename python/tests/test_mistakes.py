"""What a new user sees after a mistake: a message that helps, and a traceback without the package's frames."""

from __future__ import annotations

import copy
import re
import sys
import traceback
from typing import Any, Iterator

import gristmill as gm
import pytest
from gristmill._client import spellings
from gristmill._dataset import dataset

pytestmark = pytest.mark.all_cases
# Before Python 3.11, a function that passes on an exception cannot leave itself out of the traceback.
OWN_FRAMES = 0 if sys.version_info >= (3, 11) else 1


def broken_records() -> Iterator[int]:
    yield 1 // 0


def chained(record: object) -> None:
    try:
        gm.counter("group", "name", "one")
    except ValueError as error:
        raise ValueError("no count") from error


def raised_by(code: str) -> Exception:
    ds = gm.from_list([{"a": 1, "b": "x"}], parts=1)
    with pytest.raises(Exception) as caught:
        eval(code, {**globals(), "ds": ds})
    return caught.value


def package_frames(error: BaseException) -> list[str]:
    """The package's files in the printed traceback, with its causes."""
    text = "".join(traceback.format_exception(type(error), error, error.__traceback__))
    return re.findall(r'File ".*/gristmill/(_.*\.py)"', text)


WRONG_ARGUMENTS = [
    ("ds.map('a')", TypeError, "expected a function"),
    ("ds.map()", TypeError, "missing 1 required"),
    ("ds.map(len, retries=-1)", ValueError, "retries must be from 0"),
    ("ds.map(len, concurrency='4')", TypeError, "concurrency must be an integer, not '4'"),
    ("ds.map(len, timeout='4s')", TypeError, "timeout must be a number, not '4s'"),
    ("ds.map(len, colour=1)", TypeError, "unknown option 'colour'"),
    ("ds.map_batches(len, format='arrow')", ValueError, "format must be one of"),
    ("ds.with_column(len, 'c')", TypeError, "takes the names of columns"),
    ("ds.select(0)", TypeError, "takes the names of columns"),
    ("ds.rename('a', 'b')", TypeError, "positional arguments"),
    ("ds.cast({'a': 'int'})", TypeError, "cannot cast to 'int'"),
    ("ds.take('3')", TypeError, "n must be an integer, not '3'"),
    ("ds.limit(-1)", ValueError, "at least 0"),
    ("ds.sample('10%')", TypeError, "fraction must be a number"),
    ("ds.join([1], on='a')", TypeError, "expected a Dataset"),
    ("ds.join(ds, on='a', how='outer')", ValueError, "how must be one of"),
    ("ds.group_by('a').agg(n=('a', 'avg'))", ValueError, "did you mean 'mean'"),
    ("ds.write_json(None)", TypeError, "a path must be a string or a Path, not None"),
    ("ds.write_csv('out', 3)", TypeError, "columns must be a list of names, not 3"),
    ("ds.write_json('out', append=True, overwrite=True)", ValueError, "choose either"),
    ("ds.iter_batches(0)", ValueError, "at least 1"),
    ("gm.from_list(3)", TypeError, "records must be a list"),
    ("gm.from_list(broken_records())", ZeroDivisionError, "by zero"),
    ("gm.from_list([sys.stdout.write, (n for n in ())])", TypeError, "cannot be pickled"),
    ("gm.read_csv([])", ValueError, "paths is empty"),
    ("gm.read_csv('in', types={'a': 'int'})", TypeError, "must be one of"),
    ("gm.read_parquet('in', filters='a > 1')", TypeError, "filters must be a list"),
    ("gm.local(4)", TypeError, "positional argument"),
    ("gm.local(seed='x')", TypeError, "seed must be an integer"),
    ("gm.Table(None)", TypeError, "a path must be"),
    ("gm.result_of('1')", RuntimeError, "call connect first"),
    ("gm.saved_calls()", ValueError, "no checkpoint"),
]
FAILED_ACTIONS = [
    ("ds.select('c').collect()", KeyError, "column 'c' not found"),
    ("ds.sort_by('c').show()", KeyError, "column 'c' not found"),
    ("list(ds.select('c').stream())", KeyError, "column 'c' not found"),
    ("list(ds.map(lambda row: row['c']).stream())", KeyError, "'c'"),
    ("ds.map(dict).select('c').collect()", KeyError, "column 'c' not found"),
    ("ds.map(dict).to_pandas(['c'])", KeyError, "column 'c' not found"),
    ("gm.from_list([None]).map(len).collect()", TypeError, "has no len"),
    ("gm.from_list([1, 'x']).max()", TypeError, "not supported between"),
    ("ds.map(chained).collect()", ValueError, "no count"),
    ("ds.map(sys.exit).collect()", gm.TaskError, "SystemExit"),
    ("ds.map(lambda row: (n for n in row)).collect()", gm.TaskError, "pickle"),
    ("ds.union(ds).reduce(lambda a, b: a + b)", TypeError, "unsupported operand"),
    ("ds.limit(0).first()", ValueError, "empty Dataset"),
    ("ds.to_sequence()[5]", IndexError, "no index 5"),
]


@pytest.mark.each_version
@pytest.mark.parametrize("code, class_, message", WRONG_ARGUMENTS)
def test_a_wrong_argument_shows_only_the_line_of_the_user(code: str, class_: type, message: str) -> None:
    error = raised_by(code)
    assert type(error) is class_ and message in str(error)
    assert len(package_frames(error)) == OWN_FRAMES


@pytest.mark.slow
@pytest.mark.parametrize("place_name", ["local", "in_process"])
def test_a_failed_action_shows_only_the_code_of_the_user(place_name: str) -> None:
    getattr(gm, place_name)()
    for code, class_, message in FAILED_ACTIONS:
        error = raised_by(code)
        assert type(error) is class_ and message in str(error), code
        assert len(package_frames(error)) == OWN_FRAMES, code


def test_the_frames_of_the_user_stay() -> None:
    error = raised_by("gm.from_list(broken_records())")
    assert traceback.extract_tb(error.__traceback__)[-1].name == "broken_records"


@pytest.mark.parametrize(
    "name, broken",
    [("names_in", None), ("names_in", int), ("nodes", None), ("names_in", gm.read_text)],
    ids=["no function", "wrong arguments", "no attribute", "wrong use of a public function"],
)
def test_a_bug_of_the_package_keeps_its_frames(name: str, broken: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    ds = gm.from_list([{"a": 1}])
    monkeypatch.setattr(dataset, name, broken)

    with pytest.raises((TypeError, AttributeError)) as caught:
        ds.drop("a")
    assert "_dataset/dataset.py" in package_frames(caught.value)


OTHER_NAMES = [
    ("ds.groupby", "use group_by"),
    ("ds.groupBy", "use group_by"),
    ("ds.with_columns", "use with_column(name, f)"),
    ("ds.withColumn", "use with_column"),
    ("ds.sort", "use sort_by"),
    ("ds.head", "take(n)"),
    ("ds.to_pydict", "use to_arrow().to_pydict()"),
    ("ds.flatMap", "use flat_map"),
    ("ds.reduceByKey", "use reduce_by_key"),
    ("ds.iter_rows", "for row in dataset"),
    ("ds.take_all", "use collect()"),
    ("ds.columns", "use schema()"),
    ("ds.colect", "did you mean 'collect'?"),
    ("ds.group_by('a').count", 'use agg(n="count")'),
    ("ds.group_by('a').map_group", "did you mean 'map_groups'?"),
    ("ds.take_batch", "iter_batches"),
    ("gm.data", "gm.read_csv"),
    ("gm.from_items", "use from_list"),
    ("gm.from_pydict", "use from_list(pyarrow.table(columns))"),
    ("gm.col", "no column expressions"),
    ("gm.udf", "no decorator"),
    ("gm.read_parqet", "did you mean 'read_parquet'?"),
]
OTHER_KEYWORDS = [
    ("ds.map_batches(len, batch_size=2)", "map_batches has no option 'batch_size'; use size="),
    ("ds.iter_batches(batch_size=2)", "use size="),
    ("ds.map(len, batch_size=2)", "use map_batches"),
    ("ds.map_batches(len, batch_format='numpy')", "use format="),
    ("ds.map(len, fn_constructor_args=[1])", "use args="),
    ("ds.map(len, gpus=1)", "use num_gpus="),
    ("ds.map(fn=len)", "pass the function as the argument f"),
    ("ds.map(len, retry=2)", "use retries="),
    ("ds.write_parquet('out', mode='overwrite')", "use overwrite=True"),
    ("ds.write_csv('out', apend=True)", "no option 'apend'; did you mean 'append'?"),
    ("ds.sort_by('a', descending=True)", "use reverse=True"),
    ("ds.join(ds, on='a', join_type='left')", "use how="),
    ("ds.show(limit=1)", "use n="),
    ("ds.group_by('a').agg({'a': 'mean'})", "agg takes only keywords; name each total"),
    ("gm.read_csv('in', sep=';')", "use separator="),
    ("gm.local(thread=1)", "did you mean 'threads'?"),
]


@pytest.mark.parametrize("class_, cases", [(AttributeError, OTHER_NAMES), (TypeError, OTHER_KEYWORDS)], ids=["names", "keywords"])
def test_the_spelling_of_another_tool_gets_ours(class_: type, cases: list[tuple[str, str]]) -> None:
    for code, advice in cases:
        error = raised_by(code)
        assert type(error) is class_ and advice in str(error), code
        assert len(package_frames(error)) == OWN_FRAMES, code
        # Python adds no guess of its own.
        assert traceback.format_exception_only(class_, error) == [f"{class_.__name__}: {error}\n"]


def test_each_hint_is_for_a_missing_name_and_names_an_existing_one() -> None:
    ds = gm.from_list([])
    for owner, hints in ((ds, spellings.DATASET), (ds.group_by("a"), spellings.GROUPED), (gm, spellings.PACKAGE)):
        for names, advice in hints.items():
            assert not set(names.split()) & set(dir(owner))
            assert set(re.findall(r"^use (\w+)", advice)) <= set(dir(owner))


def test_hints_do_not_change_what_an_object_has() -> None:
    ds = gm.from_list([("a", 1)])
    for name in ("groupby", "columns", "_ipython_canary_method_should_not_exist_", "__array__", "__deepcopy__"):
        assert not hasattr(ds, name) and not hasattr(gm, name) and name not in dir(ds)

    assert dict(ds) == {"a": 1}
    assert "write `.keys`" in str(raised_by("getattr(ds, 'keys')"))
    assert str(raised_by("ds.xyzzy")) == "'Dataset' object has no attribute 'xyzzy'"
    assert "it is a Dataset" in str(raised_by("copy.copy(ds)"))
    assert isinstance(copy.copy(ds.group_by(len)), gm.Grouped)
