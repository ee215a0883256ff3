"""The reference of the command line and of the chart, as Markdown from their sources."""

from __future__ import annotations

import html
import re
import subprocess
from typing import Iterator

# A list of commands in a help text, and a command with its description in that list.
LIST = re.compile(r"^(?:Commands|Apps):\n((?:  .*\n)+)\n?", re.MULTILINE)
ITEM = re.compile(r"^  (?!help )(\S+) +(.*(?:\n   .*)*)", re.MULTILINE)


def help_of(program: str, words: list[str]) -> str:
    return subprocess.run(["gristmill", *words, "--help"], executable=program, check=True, capture_output=True, text=True).stdout


def commands_in(text: str) -> dict[str, str]:
    return {name: " ".join(about.split()) for listed in LIST.findall(text) for name, about in ITEM.findall(listed)}


def sections(program: str, words: list[str]) -> Iterator[str]:
    text = help_of(program, words)
    yield f"{'#' * len(words)} gristmill {' '.join(words)}\n\n```text\n{text}```\n"
    for name in commands_in(text):
        yield from sections(program, [*words, name])


def command_line(program: str) -> tuple[str, dict[str, str]]:
    """An overview, and a page for each command."""
    text = help_of(program, [])
    rows = "".join(f"| [`{name}`](cli/{name}.md) | {escaped(about)} |\n" for name, about in commands_in(text).items())
    overview = f"\n| command | purpose |\n|---|---|\n{rows}\n## Examples and exit codes\n\n```text\n{LIST.sub('', text)}```\n"
    return overview, {name: "\n".join(sections(program, [name])) for name in commands_in(text)}


def escaped(text: str) -> str:
    """Text for the cell of a table. Only its code is Markdown."""
    pieces = re.split(r"(`[^`]*`)", text)
    return "".join(piece if n % 2 else re.sub(r"([\\*_|\[\]])", r"\\\1", html.escape(piece, False)) for n, piece in enumerate(pieces))


def chart(values: str) -> str:
    """A table for each key at the top, with the values below it that have a comment."""
    tables: dict[str, list[str]] = {"General": []}
    path: list[str] = []
    comment: list[str] = []
    for line in values.splitlines():
        if line.lstrip().startswith("#"):
            comment.append(line.lstrip("# "))
            continue
        if key := re.match(r"( *)(\w+):(.*)", line):
            path[len(key[1]) // 2 :] = [key[2]]
            table = "General" if len(path) == 1 and key[3] else path[0]
            tables.setdefault(table, []).extend([f"| `{'.'.join(path)}` | {escaped(' '.join(comment))} |\n"] if comment else [])
        comment = []
    return "".join(f"\n## {name}\n\n| value | meaning |\n|---|---|\n{''.join(rows)}" for name, rows in tables.items())
