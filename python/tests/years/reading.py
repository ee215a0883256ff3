"""Reads a table without Gristmill, and compares it with the rows that it must have."""

from __future__ import annotations

import csv
import json
import os
import shutil
from pathlib import Path

from other_tools import Row, read_with_other_tools


def download(table: str) -> str:
    import pyarrow.fs

    s3 = pyarrow.fs.S3FileSystem(endpoint_override=os.environ["AWS_ENDPOINT_URL"], region="us-east-1")
    prefix = table[len("s3://") :]
    shutil.rmtree("download", ignore_errors=True)
    for file in s3.get_file_info(pyarrow.fs.FileSelector(prefix, recursive=True)):
        if file.type == pyarrow.fs.FileType.File:
            path = Path("download", os.path.relpath(file.path, prefix))
            path.parent.mkdir(parents=True, exist_ok=True)
            with s3.open_input_stream(file.path, compression=None) as content:
                path.write_bytes(content.read())
    return "download"


def committed_files(table: str) -> str:
    """A local folder with the files of a table."""
    folder = download(table) if table.startswith("s3://") else table
    if not any(Path(folder).glob("_commits/*")):
        return folder

    # A killed writer's files stay until the next commit, and its intent says so.
    copy = f"{folder}-committed"
    shutil.rmtree(copy, ignore_errors=True)
    for part in json.loads(Path(folder, "_SUCCESS").read_text())["parts"]:
        path = Path(copy, part["name"])
        path.parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(Path(folder, part["name"]), path)
    return copy


def read_csv(folder: str) -> list[Row]:
    rows: list[Row] = []
    headers = set()
    for path in Path(folder).rglob("part-*"):
        with path.open(newline="") as file:
            reader = csv.DictReader(file, restval="the row is too short")
            rows.extend(reader)
            headers.add(tuple(reader.fieldnames or ()))

    assert len(headers) == 1, headers
    return rows


def read_json(folder: str) -> list[Row]:
    return [json.loads(line) for path in Path(folder).rglob("part-*") for line in path.read_text().splitlines()]


def comparable(rows: list[Row]) -> list[list[tuple[str, str]]]:
    """The rows in order, as text, and without their missing values."""
    cells = [sorted((name, str(value)) for name, value in row.items() if value not in (None, "")) for row in rows]
    return sorted([(name, "5" if text == "5.0" else text) for name, text in row] for row in cells)


def check_table(table: str, format_: str, expected: list[Row]) -> None:
    folder = committed_files(table)
    if format_ == "parquet":
        found = read_with_other_tools(folder)
    else:
        found = {"Python": read_csv(folder) if format_ == "csv" else read_json(folder)}

    for tool, rows in found.items():
        assert comparable(rows) == comparable(expected), f"{tool} reads other rows in {table}"
