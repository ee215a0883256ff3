"""Functions of one name and version share their calls only while they are one function."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from conftest import CONNECT
from gristmill._client.checkpoints import Checkpoint
from gristmill._plan import homes


def run(path: str, code: str, checkpoint: str = "shop/kept", rest: str = "", identity: str = "first") -> str:
    """Writes a script whose function is `code`, and returns the line of that function."""
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    Path(path).write_text(f"{code}\n{rest}")
    return homes.line_of(
        Checkpoint(checkpoint, cluster=None, retries_failed=True, saves_arguments=True), identity, os.path.realpath(path), code, "ask"
    )


def test_an_edit_keeps_the_line_and_another_script_gets_its_own() -> None:
    assert run("shop/a.py", "one") == run("shop/a.py", "two") == ""
    other = run("shop/b.py", "one")
    assert other and other == run("shop/b.py", "three")
    assert run("shop/c.py", "one") not in ("", other)
    assert run("shop/a.py", "four") == ""


def test_a_renamed_script_keeps_its_line() -> None:
    run("shop/a.py", "one")
    line = run("shop/b.py", "two")
    os.rename("shop/b.py", "shop/c.py")
    assert run("shop/c.py", "two", rest="more") == run("shop/c.py", "three") == line


def test_a_rename_holds_for_a_version_that_is_used_again_later() -> None:
    run("shop/a.py", "one")
    run("shop/a.py", "two", identity="second")
    os.rename("shop/a.py", "shop/b.py")
    run("shop/b.py", "two", identity="second")
    assert run("shop/b.py", "three") == ""


@pytest.mark.parametrize("move", [shutil.move, shutil.copytree])
def test_a_project_may_be_moved_with_its_checkpoint_and_edited(move) -> None:
    lines = [run("shop/a.py", "one"), run("shop/b.py", "two")]
    move("shop", "mill")
    assert [run("mill/a.py", "three", "mill/kept"), run("mill/b.py", "four", "mill/kept")] == lines


def test_a_project_may_be_moved_without_its_checkpoint_and_edited() -> None:
    lines = [run("shop/a.py", "one", "kept"), run("shop/b.py", "two", "kept")]
    shutil.move("shop", "mill")
    assert [run("mill/a.py", "three", "kept"), run("mill/b.py", "four", "kept")] == lines


def test_a_script_that_is_both_renamed_and_edited_is_refused_with_a_way_out() -> None:
    run("shop/a.py", "one")
    os.remove("shop/a.py")
    with pytest.raises(ValueError, match=r"another version.*run this code once as \S+/shop/a.py, and then rename"):
        run("shop/b.py", "two")

    run("shop/a.py", "two")
    os.rename("shop/a.py", "shop/b.py")
    assert run("shop/b.py", "two") == ""


def test_a_namesake_on_another_machine_is_not_taken_for_a_move(monkeypatch: pytest.MonkeyPatch) -> None:
    run("ann/job.py", "one")
    shutil.rmtree("ann")
    monkeypatch.setattr(os, "getuid", lambda: -1)
    with pytest.raises(ValueError, match="is not here; if this is another function, give it another version"):
        run("bob/job.py", "two")


def test_two_scripts_that_miss_each_other_s_claims_share_no_line() -> None:
    first = run("shop/a.py", "one")
    os.remove("shop/kept/_claims/first/claims.json")
    assert run("shop/b.py", "two") != first


@pytest.mark.parametrize("way_out", [os.remove, lambda path: Path(path).write_text("two")])
def test_an_edit_of_one_of_two_twins_is_refused_with_a_way_out(way_out) -> None:
    assert run("shop/a.py", "one") == run("shop/b.py", "one", rest="more") == ""
    with pytest.raises(ValueError, match=r"shares its saved calls with that of \S+/shop/a.py"):
        run("shop/b.py", "two")

    way_out("shop/a.py")
    assert run("shop/b.py", "two") == run("shop/a.py", "two") == ""


SCRIPT = """\
import uuid
import gristmill as gm
TASK = "{task}"
def ask(text):
    return f"{{TASK}} {{uuid.uuid4()}}"
{place}
print(*gm.from_list(["rye"]).map(ask, version="1").collect())
"""


@pytest.mark.slow
@pytest.mark.all_cases
@pytest.mark.parametrize("is_on_cluster", [False, True])
def test_scripts_differ_by_what_their_functions_refer_to(is_on_cluster: bool, request: pytest.FixtureRequest, tmp_path: Path) -> None:
    place = "gm.local(checkpoint='kept')"
    if is_on_cluster:
        request.getfixturevalue("store")
        place = CONNECT.replace(")", f", checkpoint='ann/{tmp_path.name}/kept')")

    def answer(name: str, task: str) -> str:
        Path(name).write_text(SCRIPT.format(task=task, place=place))
        return subprocess.run([sys.executable, name], stdout=subprocess.PIPE, text=True, check=True).stdout

    summary = answer("a.py", "summary")
    translation = answer("b.py", "translation")
    assert translation.startswith("translation")
    assert answer("b.py", "an edit") == translation
    assert answer("c.py", "summary") == summary
