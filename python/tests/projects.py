"""A user's project, which is a script with one paid function and its inputs, and the edits that people make to it.

A `Project` gives the files to write, and what plain Python makes of them. histories.py runs it.
"""

from __future__ import annotations

import csv
import json
import random
import shutil
import textwrap
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Callable, Dict, Optional

Row = Dict[str, Any]
# Few values, so that many rows are equal.
TEXTS = ["rye", "oats", "spelt", "épeautre"]
NOTES = ["old", "new"]
NUMBERS = 4
MOST_ROWS = 20
BATCH_SIZE = 2
FORMATS = ["json", "csv", "parquet", "list"]
SPELLINGS = ["{}", "./{}", "{}/", "{}/*"]
OPTIONS = {"retries": 1, "concurrency": 3, "on_error": "skip", "interpreters": 2}
# The calls that an `async` function has in flight by default.
ASYNC_CONCURRENCY = 16

# Each step's code, and its effect on a list.
EARLIER_STEPS: dict[str, tuple[str, Callable[[list[Row]], list[Row]]]] = {
    "cache": ("data.cache()", list),
    "sort": ('data.sort_by("n")', lambda rows: sorted(rows, key=lambda row: row["n"])),
    "filter": ('data.filter(lambda row: row["n"] != 1)', lambda rows: [row for row in rows if row["n"] != 1]),
    "repartition": ("data.repartition(3)", list),
    "union": ("data.union(data)", lambda rows: rows * 2),
    "map": ("data.map(lambda row: dict(row))", list),
}
LATER_STEPS: dict[str, tuple[str, Callable[[list[Any]], list[Any]]]] = {
    "cache": ("data.cache()", list),
    "repartition": ("data.repartition(2)", list),
    "map": ('data.map(lambda record: {"inner": record})', lambda records: [{"inner": record} for record in records]),
}
ACTIONS = {
    "collect": "data.collect()",
    "count": "data.count()",
    "write": 'bool(data.write_json("{home}/out", overwrite=True))',
}
# The last line of the paid function, by method.
RETURNS = {
    "map": "MODEL(answer(ARGUMENT, FACTOR))",
    "with_column": "MODEL(answer(ARGUMENT, FACTOR))",
    "filter": 'sum(answer(ARGUMENT, FACTOR).partition("#")[0].encode()) % 3 > 0',
    "flat_map": '[answer(ARGUMENT, FACTOR), "more"][: row["n"] % 3]',
    "list": "[answer(ARGUMENT, FACTOR) for row in batch]",
    "pyarrow": '{"answer": [answer(ARGUMENT, FACTOR) for row in batch.to_pylist()]}',
}
# How a function without a version gets the text of its prompt's file, which then is part of the service's argument.
OPENINGS = {
    "each call": "prompt()",
    "cached": "cached_prompt()",
    "constructor": "self.prompt",
    "some rows": '(prompt() if row["n"] % 2 else "")',
}
# The prompt of a project that has no file for it.
MISSING = "missing"
PROMPT = """\
import functools
import words


def prompt():
    try:
        with open(words.__path__[0] + "/prompt.txt") as file:
            return file.read()
    except FileNotFoundError:
        return "missing"


cached_prompt = functools.lru_cache(None)(prompt)
"""
# The edition is in the model's docstring, as a prompt would be.
MODEL = """\
import inspect
import pydantic


class Answer(pydantic.BaseModel):
    "v{edition}"

    text: str
    score: float = pydantic.Field(1.0, gt=0)

    @pydantic.field_validator("text")
    @classmethod
    def stripped(cls, text):
        return text.strip()


def parsed(text):
    return Answer(text=text)
"""
HEAD = """\
import json
import socket

import gristmill as gm


def answer(argument, factor):
    with open("calls.log", "a") as log:
        print(factor, file=log)
    with socket.socket() as service:
        service.connect(("127.0.0.1", {port}))
        service.sendall(argument.encode() + b"\\n")
        reply = service.makefile().readline().strip()
    if not reply:
        raise ConnectionError("the service has refused the call")
    return f"{edition} {{argument}} x{{factor}} {{reply}}"
"""


@dataclass(frozen=True)
class Project:
    # The rows by the name of their file. Edits copy them.
    files: dict[str, list[Row]]
    # A key of `RETURNS`. "list" and "pyarrow" are formats of `map_batches`.
    method: str
    # "def", "async", or a class with "args" or "kwargs".
    shape: str
    # How the columns that the function reads are known: "inferred", "declared" or "unknown".
    reads: str
    has_version: bool
    # Whether `depends_on` names the prompt's file. Otherwise a key of `OPENINGS` may say how the function opens it.
    has_prompt: bool
    opening: str | None
    has_model: bool
    format: str
    options: tuple[str, ...]

    # These three change the answers. The edition is in the code, and is also the function's version if it has one.
    edition: int = 1
    factor: int = 1
    prompt: str = "polite"

    script_name: str = "job.py"
    folder: str = "in"
    spelling: str = "{}"
    threads: int = 2
    earlier_limit: int | None = None
    earlier_steps: tuple[str, ...] = ()
    column: str = "answer"
    is_refactored: bool = False
    has_default: bool = False
    drops_note: bool = False
    later_limit: int | None = None
    later_steps: tuple[str, ...] = ()
    action: str = "collect"

    @property
    def rows(self) -> list[Row]:
        return [row for name in sorted(self.files) for row in self.files[name]]

    @property
    def is_batched(self) -> bool:
        return self.method in ("list", "pyarrow")

    @property
    def keeps_rows(self) -> bool:
        return self.method in ("with_column", "filter")

    @property
    def is_ordered(self) -> bool:
        return "repartition" not in self.earlier_steps + self.later_steps

    @property
    def has_options(self) -> bool:
        """Without any, a call is saved only if it happens to be slow."""
        is_special = self.shape != "def" or self.is_batched or self.reads == "declared"
        return is_special or self.has_version or self.has_prompt or bool(self.options)

    @property
    def returns_model(self) -> bool:
        return self.has_model and self.method in ("map", "with_column")

    @property
    def named_prompt(self) -> str:
        """The service puts it into its answers."""
        return self.prompt if self.has_prompt else "plain"

    def identity(self, port: int) -> tuple[object, ...]:
        """Calls with the same identity and argument are interchangeable."""
        identity = self.edition, self.factor, self.named_prompt
        return identity if self.has_version else (*identity, port, self.function_code())

    @property
    def most_in_flight(self) -> int:
        """The most rows whose calls are in progress at a time."""
        if "concurrency" in self.options:
            calls = OPTIONS["concurrency"]
        elif self.shape == "async":
            calls = ASYNC_CONCURRENCY
        else:
            calls = max(self.threads, OPTIONS["interpreters"])
        return calls * BATCH_SIZE if self.is_batched else calls

    # The model.

    def argument_of(self, row: Row) -> str:
        cells = row.values() if self.reads == "unknown" else [row["text"], row["n"]]
        argument = "/".join(map(str, cells))
        if not self.opening:
            return argument

        opens = self.opening != "some rows" or row["n"] % 2
        return f"{argument}:{self.prompt if opens else ''}"

    def paid_rows(self) -> list[Row]:
        """The input of the paid function."""
        rows = self.rows[: self.earlier_limit]
        for name in self.earlier_steps:
            rows = EARLIER_STEPS[name][1](rows)
        return rows

    def results_of(self, row: Row) -> list[Any]:
        """What the paid step makes of a row. Answers lack their tokens."""
        answer = f"v{self.edition} {self.argument_of(row)} x{self.factor} {self.named_prompt}"
        if self.drops_note:
            row = {name: cell for name, cell in row.items() if name != "note"}

        if self.method == "with_column":
            return [{**row, self.column: answer}]
        if self.method == "filter":
            return [row] if sum(answer.encode()) % 3 else []
        if self.method == "flat_map":
            return [answer, "more"][: row["n"] % 3]
        if self.method == "pyarrow":
            return [{"answer": answer}]
        return [answer]

    def unlimited_result(self) -> list[Any]:
        """The records that the action would get without the later limit."""
        records = [record for row in self.paid_rows() for record in self.results_of(row)]
        for name in self.later_steps:
            records = LATER_STEPS[name][1](records)
        return records

    # The files.

    def write_inputs(self, home: str) -> None:
        # A cluster gets the files of a package.
        package = Path(home, "words")
        if not package.exists():
            package.mkdir()
            (package / "__init__.py").touch()
        (package / "prompt.txt").write_text(self.prompt)
        if self.prompt == MISSING:
            (package / "prompt.txt").unlink()

        for earlier in Path(home).glob("in*"):
            shutil.rmtree(earlier)
        if self.format == "list":
            return

        Path(home, self.folder).mkdir(parents=True)
        for name, rows in self.files.items():
            write_rows(Path(home, self.folder, f"{name}.{self.format}"), rows)

    def script(self, home: str, place: str, port: int) -> str:
        """`place` is the statement that chooses where jobs run, and `port` is that of the service."""
        lines = [place, f"data = {self.source_code(home)}"]
        if self.earlier_limit:
            lines.append(f"data = data.limit({self.earlier_limit})")
        lines += [f"data = {EARLIER_STEPS[name][0]}" for name in self.earlier_steps]

        lines.append(f"data = {self.paid_step_code(home)}")
        if self.returns_model and self.method == "map":
            lines.append('data = data.map(lambda model: dict(model)["text"])')
        elif self.returns_model:
            lines.append(f'data = data.with_column({self.column!r}, lambda row: dict(row[{self.column!r}])["text"])')
        if self.drops_note and self.keeps_rows:
            lines.append('data = data.drop("note")')
        if self.later_limit:
            lines.append(f"data = data.limit({self.later_limit})")
        lines += [f"data = {LATER_STEPS[name][0]}" for name in self.later_steps]

        action = ACTIONS[self.action].format(home=home)
        lines.append(f'print("result:", json.dumps({action}))')
        heads = [HEAD.format(port=port, edition="{inspect.getdoc(Answer)}" if self.has_model else f"v{self.edition}")]
        if self.has_model:
            heads.append(MODEL.format(edition=self.edition))
        if self.opening:
            heads.append(PROMPT)
        return "\n\n".join([*heads, self.function_code(), "\n".join(lines) + "\n"])

    def source_code(self, home: str) -> str:
        if self.format == "list":
            return f"gm.from_list({self.rows!a}, parts={len(self.files)})"

        path = self.spelling.format(f"{home}/{self.folder}")
        if self.format == "csv":
            return f'gm.read_csv("{path}", types={{"n": int}})'
        return f'gm.read_{self.format}("{path}")'

    def function_code(self) -> str:
        is_class = self.shape in ("args", "kwargs")
        argument = """f'{row["text"]}/{row["n"]}'""" if self.reads == "inferred" else '"/".join(map(str, row.values()))'
        if self.reads == "declared":
            argument = '"{text}/{n}".format_map(row)'

        if self.opening:
            argument += f' + ":" + {OPENINGS[self.opening]}'

        result = RETURNS[self.method].replace("ARGUMENT", argument).replace("MODEL", "parsed" if self.has_model else "str")
        result = result.replace("FACTOR", "self.factor" if is_class else "factor")
        body = f"result = {result}\nreturn result\n" if self.is_refactored else f"return {result}\n"
        body = textwrap.indent(body, " " * 8)

        parameters = "batch" if self.is_batched else "row"
        if self.has_default:
            parameters += ", verbose=False"

        if is_class:
            constructor = "    def __init__(self, factor):\n        self.factor = factor\n"
            if self.opening == "constructor":
                constructor += "        self.prompt = prompt()\n"
            return f"class Paid:\n{constructor}\n    def __call__(self, {parameters}):\n{body}"
        keyword = "async def" if self.shape == "async" else "def"
        return f"def paid_with(factor):\n    {keyword} paid({parameters}):\n{body}\n    return paid\n"

    def paid_step_code(self, home: str) -> str:
        options: dict[str, object] = {name: OPTIONS[name] for name in self.options}
        function = "Paid"
        if self.shape == "args":
            options["args"] = [self.factor]
        elif self.shape == "kwargs":
            options["kwargs"] = {"factor": self.factor}
        else:
            function = f"paid_with({self.factor})"

        if self.has_version:
            options["version"] = str(self.edition)
        if self.has_prompt:
            options["depends_on"] = f"{home}/words/prompt.txt"
        if self.reads == "declared":
            options["reads"] = ["text", "n"]
        if self.is_batched:
            options.update(format=self.method, size=BATCH_SIZE, save="rows")

        arguments = [function, *(f"{name}={value!r}" for name, value in options.items())]
        if self.method == "with_column":
            arguments.insert(0, repr(self.column))
        method = "map_batches" if self.is_batched else self.method
        return f"data.{method}({', '.join(arguments)})"


def write_rows(path: Path, rows: list[Row]) -> None:
    if path.suffix == ".json":
        path.write_text("".join(json.dumps(row) + "\n" for row in rows))
    elif path.suffix == ".csv":
        with open(path, "w", newline="", encoding="utf-8") as file:
            writer = csv.DictWriter(file, list(rows[0]))
            writer.writeheader()
            writer.writerows(rows)
    else:
        import pyarrow.parquet

        pyarrow.parquet.write_table(pyarrow.Table.from_pylist(rows), path)


def drawn_row(chance: random.Random) -> Row:
    return {"text": chance.choice(TEXTS), "n": chance.randrange(NUMBERS), "note": chance.choice(NOTES)}


def drawn_project(chance: random.Random) -> Project:
    # "pyarrow" is rare, because each interpreter then imports pyarrow.
    (method,) = chance.choices(list(RETURNS), weights=[4, 6, 2, 2, 3, 1])
    ways_to_read = ["declared", "unknown"]
    if method not in ("list", "pyarrow"):
        ways_to_read += ["inferred"] * 3

    # Both files have this row, so that different tasks have equal records.
    shared_row = drawn_row(chance)
    files = {name: [drawn_row(chance), shared_row, drawn_row(chance), drawn_row(chance)] for name in ("f", "p")}
    shape = chance.choice(["def", "def", "def", "async", "args", "kwargs"])
    has_version = chance.random() < 0.5

    openings = [None, "each call", "cached"]
    if shape in ("args", "kwargs"):
        openings += ["constructor"] * 2
    if method not in ("list", "pyarrow"):
        openings.append("some rows")
    opening = None if has_version else chance.choice(openings)

    return Project(
        files,
        method,
        shape,
        reads=chance.choice(ways_to_read),
        has_version=has_version,
        has_prompt=not opening and chance.random() < 0.3,
        opening=opening,
        has_model=chance.random() < 0.25,
        format=chance.choice(FORMATS),
        options=tuple(name for name in OPTIONS if chance.random() < (0.4 if name == "on_error" else 0.15)),
    )


# An edit returns None or an equal project if it does not apply.
Edit = Callable[[Project, random.Random], Optional[Project]]


def choosing(field: str, values: list[Any]) -> Edit:
    """An edit that gives a field another of these values."""

    def edit(project: Project, chance: random.Random) -> Project:
        others = [value for value in values if value != getattr(project, field)]
        return replace(project, **{field: chance.choice(others)})

    return edit


def toggling(field: str, names: list[str]) -> Edit:
    """An edit that adds one of these names to a field, or removes it."""

    def edit(project: Project, chance: random.Random) -> Project:
        present = getattr(project, field)
        name = chance.choice(names)
        if name in present:
            return replace(project, **{field: tuple(other for other in present if other != name)})
        return replace(project, **{field: (*present, name)})

    return edit


def limiting(field: str) -> Edit:
    def edit(project: Project, chance: random.Random) -> Project:
        limit = None if getattr(project, field) else chance.randint(1, 7)
        return replace(project, **{field: limit})

    return edit


def only_if(applies: Callable[[Project], bool], edit: Edit) -> Edit:
    return lambda project, chance: edit(project, chance) if applies(project) else None


def with_rows(project: Project, rows: list[Row], names: list[str] | None = None) -> Project | None:
    """Spreads rows evenly over files, by default over the present ones."""
    names = sorted(names or project.files)
    if not len(names) <= len(rows) <= MOST_ROWS:
        return None

    bounds = [n * len(rows) // len(names) for n in range(len(names) + 1)]
    files = {name: rows[start:end] for name, start, end in zip(names, bounds, bounds[1:])}
    return replace(project, files=files)


def unused_name(project: Project, chance: random.Random) -> str:
    return chance.choice([name for name in "abfgpqyz" if name not in project.files])


def rename_file(project: Project, chance: random.Random) -> Project:
    """The new name may also change the order of the files."""
    files = dict(project.files)
    files[unused_name(project, chance)] = files.pop(chance.choice(sorted(files)))
    return replace(project, files=files)


def split_files(project: Project, chance: random.Random) -> Project | None:
    if len(project.files) == 4:
        return None
    return with_rows(project, project.rows, [*project.files, unused_name(project, chance)])


def merge_files(project: Project, chance: random.Random) -> Project | None:
    return with_rows(project, project.rows, [min(project.files)])


def add_rows(project: Project, chance: random.Random) -> Project | None:
    rows = project.rows
    for _ in range(3):
        # It has the same columns as the others.
        row = {**rows[0], **drawn_row(chance)}
        rows.insert(chance.randint(0, len(rows)), row)
    return with_rows(project, rows)


def duplicate_rows(project: Project, chance: random.Random) -> Project | None:
    return with_rows(project, project.rows + chance.choices(project.rows, k=3))


def remove_rows(project: Project, chance: random.Random) -> Project | None:
    return with_rows(project, [row for row in project.rows if chance.random() < 0.7])


def shuffle_rows(project: Project, chance: random.Random) -> Project | None:
    return with_rows(project, chance.sample(project.rows, len(project.rows)))


def add_column(project: Project, chance: random.Random) -> Project | None:
    return with_rows(project, [{**row, "source": "shop"} for row in project.rows])


def change_notes(project: Project, chance: random.Random) -> Project | None:
    return with_rows(project, [{**row, "note": chance.choice(NOTES)} for row in project.rows])


def correct_cell(project: Project, chance: random.Random) -> Project | None:
    rows = project.rows
    position = chance.randrange(len(rows))
    rows[position] = {**rows[position], "text": rows[position]["text"].swapcase()}
    return with_rows(project, rows)


def has_files(project: Project) -> bool:
    return project.format != "list"


def returns_a_cell(project: Project) -> bool:
    return project.method in ("map", "with_column")


# Edits after which some calls are new, or have other answers.
COSTLY_EDITS: dict[str, Edit] = {
    "add rows": add_rows,
    "duplicate rows": duplicate_rows,
    "correct a cell": correct_cell,
    "change the code and any version": choosing("edition", [1, 2]),
    "change the argument or captured value": choosing("factor", [1, 2]),
    "edit the prompt": only_if(lambda project: project.has_prompt, choosing("prompt", ["polite", "direct"])),
    "edit the opened file": only_if(lambda project: bool(project.opening), choosing("prompt", ["polite", "direct"])),
    "delete or restore the opened file": only_if(lambda project: bool(project.opening), choosing("prompt", ["polite", MISSING])),
}
EDITS: dict[str, Edit] = {
    **COSTLY_EDITS,
    "toggle the earlier limit": limiting("earlier_limit"),
    "toggle the later limit": limiting("later_limit"),
    "rename a file": rename_file,
    "move the files": only_if(has_files, choosing("folder", ["in", "input/2026"])),
    "split the files": split_files,
    "merge the files": merge_files,
    "change the format": choosing("format", FORMATS),
    "respell the path": only_if(has_files, choosing("spelling", SPELLINGS)),
    "remove rows": remove_rows,
    "shuffle the rows": shuffle_rows,
    "add a column": add_column,
    "change the notes": change_notes,
    "toggle an earlier step": toggling("earlier_steps", list(EARLIER_STEPS)),
    "toggle an earlier shuffle or cache": toggling("earlier_steps", ["cache", "sort", "repartition"]),
    "toggle a later step": toggling("later_steps", list(LATER_STEPS)),
    "toggle a later drop": only_if(lambda project: project.keeps_rows, choosing("drops_note", [False, True])),
    "rename the new column": only_if(lambda project: project.method == "with_column", choosing("column", ["answer", "label"])),
    "swap map and with_column": only_if(returns_a_cell, choosing("method", ["map", "with_column"])),
    "toggle an option": toggling("options", list(OPTIONS)),
    "change the threads": choosing("threads", [1, 2, 3]),
    "refactor the function": choosing("is_refactored", [False, True]),
    "add a parameter with a default": lambda project, _: replace(project, has_default=True),
    "rename the script": choosing("script_name", ["job.py", "final.py"]),
    "change the action": choosing("action", list(ACTIONS)),
}


def edited(project: Project, chance: random.Random, edits: dict[str, Edit]) -> tuple[str, Project]:
    """Applies a random edit that changes the project. Also returns the edit's name."""
    while True:
        name = chance.choice(list(edits))
        result = edits[name](project, chance)
        if result and result != project:
            return name, result
