"""A job opens no output to more accounts than before, and keeps its checkpoint private."""

from __future__ import annotations

import os
import stat
from pathlib import Path
from typing import Any

import gristmill as gm
import pytest


def mode(path: str | Path) -> int:
    return stat.S_IMODE(os.stat(path).st_mode)


def modes(folder: str) -> tuple[set[int], set[int]]:
    """The modes of the folders, and those of the files, below a folder."""
    paths = list(Path(folder).rglob("*"))
    return {mode(path) for path in paths if path.is_dir()}, {mode(path) for path in paths if path.is_file()}


def chmod_below(folder: str, folders: int, files: int) -> None:
    for path in Path(folder).rglob("*"):
        path.chmod(folders if path.is_dir() else files)


def write_day(day: int, **options: Any) -> None:
    Path("days").mkdir(exist_ok=True)
    Path(f"days/{day}.jsonl").write_text(f'{{"day": {day // 10}, "sold": {day}}}\nno JSON\n')
    with gm.local(skip_bad_records=10):
        gm.read_json("days").write_parquet("sales", partition_by="day", **options)


def test_each_change_of_a_table_keeps_its_modes() -> None:
    write_day(10, append=True, only_new=True)
    os.chmod("sales", 0o755)
    chmod_below("sales", folders=0o750, files=0o640)
    changes = {
        "a new part": lambda: write_day(11, append=True, only_new=True),
        "a new partition": lambda: write_day(20, append=True, only_new=True),
        "compaction": gm.Table("sales").compact,
        "a dropped input": lambda: gm.Table("sales").drop_inputs("days/10.jsonl"),
        "a rebuild": lambda: write_day(30, overwrite=True, only_new=True),
    }
    for name, change in changes.items():
        change()
        assert (mode("sales"), modes("sales")) == (0o755, ({0o750}, {0o640})), name


def test_the_rows_of_a_closed_partition_stay_closed() -> None:
    rows = gm.from_list([{"team": "board", "salary": 9}, {"team": "mill", "salary": 1}])
    rows.write_json("pay", partition_by="team")
    os.chmod("pay/team=board", 0o700)
    os.chmod("pay/team=mill", 0o755)

    rows.write_json("pay", partition_by="team", overwrite=True)
    assert (mode("pay/team=board"), mode("pay/team=mill")) == (0o700, 0o755)

    rows.write_json("pay", overwrite=True)
    assert {mode(part) for part in Path("pay").glob("part-*")} == {0o600}


@pytest.mark.parametrize(("parent", "closed_bits"), [(0o755, 0o077), (0o2775, 0o007)])
def test_a_checkpoint_is_closed_except_to_a_group_that_shares_its_folder(parent: int, closed_bits: int) -> None:
    os.chmod(".", parent)
    with gm.local(checkpoint="kept"):
        assert gm.from_list([-1]).map(lambda number: abs(number), version="1").collect() == [1]

    packs = list(Path("kept").rglob("packs/*"))
    assert packs
    for path in [Path("kept"), *packs]:
        assert mode(path) & closed_bits == 0, path
        assert bool(mode(path) & stat.S_IRGRP) == bool(parent & stat.S_ISGID), path
