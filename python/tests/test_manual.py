"""The Python examples of the manual and of the docstrings run as printed, and each public name has one."""

from __future__ import annotations

import doctest
import inspect
import os
import re
import types
from pathlib import Path
from typing import Any, Iterator

import gristmill as gm
import pytest
from conftest import serving, succeeds

ROOT = Path(__file__).parents[2]
pytestmark = pytest.mark.all_cases
PAGES = [path for path in (ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md"))) if "```pycon" in path.read_text()]


def public() -> Iterator[tuple[str, Any]]:
    for name in gm.__all__:
        yield name, (value := getattr(gm, name))
        members = [member for member in dir(value) if not member.startswith("_")] if isinstance(value, type) else []
        found = ((f"{name}.{member}", getattr(value, member)) for member in members)
        yield from ((name, member) for name, member in found if inspect.isfunction(member) or isinstance(member, property))


PUBLIC = dict(public())


@pytest.fixture(scope="module")
def production(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    with serving(tmp_path_factory.mktemp("production"), "production", "--store=files"):
        yield


def follow(examples: str, name: str, variables: dict[str, Any], request: pytest.FixtureRequest) -> None:
    if '"production"' in examples:
        request.getfixturevalue("production")
    os.symlink(ROOT / "examples", "examples")
    # Of an exception, only the class is compared.
    runner = doctest.DocTestRunner(optionflags=doctest.IGNORE_EXCEPTION_DETAIL)
    with gm.local():
        failed, attempted = runner.run(doctest.DocTestParser().get_doctest(examples, variables, name, name, 0))
    assert attempted and not failed


@pytest.mark.parametrize("page", PAGES, ids=lambda path: str(path.relative_to(ROOT)))
@pytest.mark.one_version
def test_a_page_runs_as_printed(page: Path, request: pytest.FixtureRequest) -> None:
    follow("\n".join(re.findall(r"```pycon\n(.*?)```", page.read_text(), re.DOTALL)), page.name, {}, request)


@pytest.mark.parametrize("name", PUBLIC)
@pytest.mark.one_version
def test_a_docstring_has_its_arguments_and_an_example_that_runs(name: str, request: pytest.FixtureRequest) -> None:
    value = PUBLIC[name]
    text = inspect.cleandoc(value.__doc__)
    if inspect.isfunction(value):
        described = re.findall(r"^    \**([a-z_]+): ", text.partition("\nArgs:")[2].partition("\n\n")[0], re.MULTILINE)
        # The docstring describes the parameters as they are written, where all options are one.
        written = types.FunctionType(inspect.unwrap(value).__code__, {}, closure=inspect.unwrap(value).__closure__)
        assert described == [argument for argument in inspect.signature(written).parameters if argument != "self"]
    follow(text, name, {"gm": gm}, request)


def test_the_reference_has_each_member_of_a_dataset_once() -> None:
    page = (ROOT / "docs/reference/dataset.md").read_text()
    members = sorted(name for name in dir(gm.from_list([])) if not name.startswith("_"))
    entries = re.findall(r"^::: gristmill\.Dataset\.(\w+)$", page, re.MULTILINE)
    assert sorted(entries) == members
    # The table at the top links to the entries, in their order.
    assert re.findall(r"\[`(\w+)`\]\(#gristmill\.Dataset\.\1\)", page) == entries


def test_the_version_is_that_of_the_program() -> None:
    assert gm.__version__ == succeeds("--version").split()[-1]
