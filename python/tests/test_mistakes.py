"""What a new user sees after a mistake: a message that helps, and a traceback without the package's frames."""

from __future__ import annotations

import re
import sys
import traceback
from typing import Any, Iterator

import gristmill as gm
import pytest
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
