"""The reference of the Python package, from its signatures and docstrings.

The text must be the same with each version of Python.
"""

from __future__ import annotations

import ast
import functools
import inspect
import re
import sys
import textwrap
from pathlib import Path
from typing import Any, Iterator

import gristmill as gm
import markup

# The names in each section of a page. One that begins with a dot is a member of `Dataset`.
DATASET = {
    "Transform records": (".map .flat_map .filter .map_batches .map_values .keys .values"),
    "Work with columns": (
        ".select .drop .rename .with_column .with_row_index .cast .explode .unnest"
    ),
    "Aggregate": (
        ".count_by_value .count_by_key .sum_by_key .min_by_key .max_by_key .top_by_key "
        ".reduce_by_key .aggregate_by_key .group_by_key .distinct .group_by Grouped"
    ),
    "Join and combine": (".join .left_join .right_join .full_join .union"),
    "Sort and sample": (".sort_by .limit .sample .shuffle"),
    "Cache and divide": (".cache .repartition .random_split .shard"),
    "Get records": (
        ".collect .take .first .top .to_arrow .to_pandas .to_sequence .iter_batches .stream"
    ),
    "Get one value": (".count .sum .mean .min .max .agg .reduce"),
    "Write": (".write_text .write_csv .write_json .write_parquet .write_to .foreach"),
    "Inspect": (".show .schema .describe .explain .check .profile .counters .bad_records .skipped"),
    "Sinks": ("Sink"),
    "Options of functions": ("Options"),
    "Options of joins": ("JoinOptions"),
    "Options of writers": ("WriteOptions"),
}
OTHERS = {
    "Reading": (
        "read_text read_csv read_json read_parquet read_dataset read_files open_files "
        "read_skipped from_list"
    ),
    "Where jobs run": ("local in_process connect Place"),
    "Results": ("Result result_of together Profile"),
    "Tables": ("Table TableState"),
    "Saved calls": ("read_calls saved_calls prune_calls SavedCalls"),
    "Inside your functions": ("counter status input_file interpreter"),
    "Job files": ("run step until params"),
    "Exceptions": (
        "JobError UsageError InputNotFoundError OutputExistsError AccessError DataError "
        "TaskError ClusterError CheckError GristmillWarning"
    ),
}
LINE_LENGTH = 100


class Unquoted(str):
    """An annotation that a signature prints as it is written."""

    def __repr__(self) -> str:
        return str(self)


def names_in(section: str) -> list[str]:
    return [re.sub(r"^\.", "Dataset.", name) for name in section.split()]


def page_names(sections: dict[str, str]) -> list[str]:
    return names_in(" ".join(sections.values()))


def link(name: str, label: str, page: str = "") -> str:
    return f"[`{label}`]({page}#gristmill.{name})"


def linked(text: str) -> str:
    """Plain text as Markdown. Classes become links, and so does the name after "as for"."""

    def replace(found: re.Match[str]) -> str:
        lead, label = found.groups("")
        if lead or label[0].isupper():
            for page, sections in ("dataset.md", DATASET), ("python.md", OTHERS):
                for name in label, f"Dataset.{label}":
                    if name in page_names(sections):
                        return lead + link(name, label, page)
        return found[0]

    return re.sub(r"([Aa]s for )?`([\w.]+)`", replace, markup.prose(text))


def docstring(text: str) -> Iterator[str]:
    # The sections are those of Google's style. Their titles and bodies alternate.
    summary, *sections = re.split(r"^(\w+):\n", inspect.cleandoc(text), flags=re.MULTILINE)
    yield from map(linked, summary.split("\n\n"))

    for title, indented in zip(sections[::2], sections[1::2]):
        body = textwrap.dedent(indented).strip()
        if title == "Examples":
            yield markup.fenced("pycon", body)
            continue

        items = []
        for item in re.split(r"\n(?=\S)", body):
            name, about = item.split(": ", 1)
            items.append(f"- `{name}`: {linked(about)}")
        if title != "Args":
            yield f"{title}:"
        yield "\n".join(items)


def signature(name: str, function: Any) -> str:
    """The signature as the docstring describes it, with `**options` in place of each option."""
    complete = inspect.signature(function)
    code = inspect.unwrap(function).__code__
    written = inspect.getargs(code)

    parameters = []
    for parameter in complete.parameters.values():
        if parameter.name not in [*written.args, written.varargs, written.varkw]:
            parameters.append(inspect.Parameter("options", inspect.Parameter.VAR_KEYWORD))
            break
        if parameter.name != "self":
            parameters.append(parameter.replace(annotation=Unquoted(parameter.annotation)))

    arguments = [str(parameter) for parameter in parameters]
    kinds = [parameter.kind for parameter in parameters]
    if inspect.Parameter.KEYWORD_ONLY in kinds and not written.varargs:
        arguments.insert(kinds.index(inspect.Parameter.KEYWORD_ONLY), "*")

    result = "" if code.co_name == "__init__" else f" -> {complete.return_annotation}"
    line = f"{name}({', '.join(arguments)}){result}"
    if len(line) <= LINE_LENGTH:
        return line

    lines = "".join(f"    {argument},\n" for argument in arguments)
    return f"{name}(\n{lines}){result}"


@functools.lru_cache
def attributes(cls: type) -> dict[str, tuple[str, str]]:
    """The type and the docstring of each attribute, which Python keeps only in the source."""
    found = {}
    for base in cls.__mro__:
        if not base.__module__.startswith("gristmill."):
            continue

        source = Path(inspect.getfile(base)).read_text("utf-8")
        classes = [node for node in ast.parse(source).body if isinstance(node, ast.ClassDef)]
        [definition] = [node for node in classes if node.name == base.__name__]
        statements = list(definition.body)
        for node in definition.body:
            if isinstance(node, ast.FunctionDef) and node.name == "__init__":
                statements += node.body

        for assignment, following in zip(statements, statements[1:]):
            if not isinstance(following, ast.Expr) or not isinstance(following.value, ast.Constant):
                continue

            code = ast.get_source_segment(source, assignment) or ""
            declaration = re.match(r"(?:self\.)?([a-z]\w*)(?:: ([^=]+)| =)", code)
            if declaration:
                name, annotation = declaration.groups("")
                found[name] = (annotation.strip(), str(following.value.value))
    return found


def members(cls: type) -> list[str]:
    """The attributes of a class that no public base has, and then its own methods and properties."""
    public_bases = [base for base in cls.__mro__[1:] if base.__name__ in gm.__all__]
    inherited = {name for base in public_bases for name in attributes(base)}
    names = [name for name in attributes(cls) if name not in inherited]
    for name, value in vars(cls).items():
        if not name.startswith("_") and (inspect.isfunction(value) or isinstance(value, property)):
            names.append(name)
    return names


def entry(name: str, level: int) -> Iterator[str]:
    """A function, a class with its members, or one member of a class."""
    owner_name, _, short_name = name.rpartition(".")
    owner: Any = getattr(gm, owner_name) if owner_name else gm
    yield markup.heading(level, f"`{short_name}`", f"gristmill.{name}")

    if owner_name and short_name in attributes(owner):
        annotation, text = attributes(owner)[short_name]
        yield from docstring(f"`{annotation}`. {text}" if annotation else text)
        return

    value = getattr(owner, short_name)
    if inspect.isfunction(value):
        yield markup.fenced("python", signature(short_name, value))
    elif isinstance(value, type) and "Args:" in str(value.__doc__):
        yield markup.fenced("python", signature(short_name, vars(value)["__init__"]))
    yield from docstring(value.__doc__)

    if isinstance(value, type):
        for member in members(value):
            yield from entry(f"{name}.{member}", level + 1)


def body(sections: dict[str, str]) -> Iterator[str]:
    for title, section in sections.items():
        yield f"## {title}"
        for name in names_in(section):
            yield from entry(name, 3)


def contents(sections: dict[str, str]) -> str:
    rows = []
    for title, section in sections.items():
        anchor = title.lower().replace(" ", "-")
        links = [link(name, name.rpartition(".")[2]) for name in names_in(section)]
        rows.append([f"[{title}](#{anchor})", ", ".join(links)])
    return markup.table(["subject", "names"], rows)


def check_sections() -> None:
    public = [name for name in gm.__all__ if name != "Dataset"]
    of_dataset = {*dir(gm.Dataset), *attributes(gm.Dataset)}
    public += [f"Dataset.{name}" for name in of_dataset if not name.startswith("_")]
    listed = page_names(DATASET) + page_names(OTHERS)

    wrong = sorted(name for name in {*public, *listed} if listed.count(name) != public.count(name))
    if wrong:
        sys.exit(f"{__file__} must list each public name once, and no other: {', '.join(wrong)}")


def pages() -> dict[str, str]:
    """The text of each page, by its path in `docs/reference`."""
    check_sections()
    dataset = [
        "The [readers](python.md#reading) create a Dataset. "
        "The examples assume `import gristmill as gm`.",
        contents(DATASET),
        markup.heading(2, "`Dataset`", "gristmill.Dataset"),
        *docstring(str(gm.Dataset.__doc__)),
        *body(DATASET),
    ]
    others = [
        "The examples assume `import gristmill as gm`, and run in the top folder of a clone of the "
        "repository. `gm.__version__` is the version of the package.",
        contents(OTHERS),
        *body(OTHERS),
    ]
    return {
        "dataset.md": markup.page("Python: Dataset", dataset),
        "python.md": markup.page("Python: the other names", others),
    }
