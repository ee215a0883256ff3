"""The reference of the command line and of the chart, as Markdown from their sources."""

from __future__ import annotations

import html
import itertools
import re
import subprocess
import sys
from typing import Callable, Iterator, NamedTuple, Sequence

# The parts of a help text, as clap lays it out.
HELP = re.compile(
    r"(?P<about>.*?)^(?P<usage>Usage: .*?\n)\n(?P<lists>.*?)(?P<examples>^Examples?:\n.*)?\Z",
    re.MULTILINE | re.DOTALL,
)
# A list of commands in a help text, and a command with its description in that list.
LIST = re.compile(r"^(?:Commands|Apps):\n((?:  .*\n)+)\n?", re.MULTILINE)
ITEM = re.compile(r"^  (?!help )(\S+) +(.*(?:\n   .*)*)", re.MULTILINE)
# A group of arguments or flags, and one of them. Its description follows on the same line, or on
# lines that are indented further.
GROUP = re.compile(r"^(\S.*):\n((?: .*\n|\n)+)", re.MULTILINE)
ENTRY = re.compile(r"^ {2,6}([-<\[]\S*(?: \S+)*)(.*\n(?: {7}.*\n|\n)*)", re.MULTILINE)


class Entry(NamedTuple):
    """An argument or a flag of a command."""

    group: str
    syntax: str
    about: str

    @property
    def name(self) -> str:
        """The end of its anchor: `output` for `-o, --output <DIR>`, and `INPUT` for `[INPUT]...`."""
        flag = re.match(r"(?:-\w, )?--?([\w-]+)", self.syntax)
        if flag:
            return flag[1]
        return "-".join(re.findall(r"\w+", self.syntax))


class Command(NamedTuple):
    words: list[str]
    about: str
    usage: str
    entries: list[Entry]
    examples: str
    has_apps: bool
    # Each subcommand with its line in this command's list.
    subcommands: list[tuple[Command, str]]


def read_command(program: str, words: list[str]) -> Command:
    """Parses the help of a command and of its subcommands. `words` begins with `gristmill`."""
    process = subprocess.run(
        [*words, "--help"], executable=program, check=True, capture_output=True, text=True
    )
    parts = HELP.match(process.stdout)
    if not parts:
        sys.exit(f"the help of {' '.join(words)} has no usage")

    lists = parts["lists"]
    entries = []
    for group, body in GROUP.findall(lists):
        for syntax, about in ENTRY.findall(body):
            entries.append(Entry(group, syntax, about.strip()))

    # A looser search than the parser's, so that a change of the layout cannot lose a flag silently.
    listed_flags = re.findall(r"^ {1,9}(?:-\w, )?--?([\w-]+)", lists, re.MULTILINE)
    usage_flags = re.findall(r" --([\w-]+)", parts["usage"])
    names = [entry.name for entry in entries]
    expected = {"help", *listed_flags, *usage_flags, *names}
    wrong = sorted(name for name in expected if names.count(name) != 1)
    if wrong:
        sys.exit(
            f"the help of {' '.join(words)} gives no entry, or several, for: {', '.join(wrong)}"
        )

    subcommands = []
    for listed in LIST.findall(lists):
        for name, about in ITEM.findall(listed):
            subcommand = read_command(program, [*words, name])
            subcommands.append((subcommand, about))

    return Command(
        words=words,
        about=parts["about"],
        usage=parts["usage"],
        entries=entries,
        examples=parts["examples"] or "",
        has_apps=lists.startswith("Apps:"),
        subcommands=subcommands,
    )


def paragraphs(text: str) -> str:
    """Help text as HTML, with the possible values of a flag as a list."""

    def inline(words: str) -> str:
        line = html.escape(" ".join(words.split()), quote=False)
        return re.sub(r"`([^`]*)`", r"<code>\1</code>", line)

    blocks = []
    for paragraph in re.split(r"\n\s*\n", text):
        first, *values = re.split(r"\n +- (?=\S+: )", paragraph)
        blocks.append(f"<p>{inline(first)}</p>")
        if values:
            items = "".join(f"<li>{inline(value)}</li>" for value in values)
            blocks.append(f"<ul>{items}</ul>")
    return "".join(blocks)


def listing(
    words: list[str], entries: list[Entry], unsearched: Sequence[Entry] = ()
) -> Iterator[str]:
    """The search finds headings, so each entry has one.

    In HTML, it stays out of the page's table of contents.
    """
    for group, members in itertools.groupby(entries, lambda entry: entry.group):
        yield f"<h4 data-search-exclude>{html.escape(group)}</h4>"
        for entry in members:
            anchor = f"{'-'.join(words)}--{entry.name}"
            mark = " data-search-exclude" if entry in unsearched else ""
            link = f'<a href="#{anchor}"><code>{html.escape(entry.syntax)}</code></a>'
            yield f'<h5 class="flag" id="{anchor}"{mark}><span hidden>{" ".join(words)} </span>{link}</h5>'
            yield f'<div class="flag"{mark}>{paragraphs(entry.about)}</div>'


def table(command: Command, link: Callable[[list[str]], str]) -> str:
    kind = "app" if command.has_apps else "command"
    rows = [f"| {kind} | purpose |\n|---|---|\n"]
    for subcommand, about in command.subcommands:
        name = subcommand.words[-1]
        purpose = escaped(" ".join(about.split()))
        rows.append(f"| [`{name}`]({link(subcommand.words)}) | {purpose} |\n")
    return "".join(rows)


def code(text: str) -> str:
    return f"```text\n{text}```"


def shared_entries(command: Command) -> list[Entry]:
    """The flags that all apps of a command have, except for `--help`."""
    if not command.has_apps or not command.subcommands:
        return []

    apps = [app for app, _ in command.subcommands]
    shared = []
    for entry in apps[0].entries:
        is_in_all_apps = all(entry in app.entries for app in apps)
        if is_in_all_apps and entry.name != "help":
            shared.append(entry)
    return shared


def blocks(command: Command, unsearched: Sequence[Entry] = ()) -> Iterator[str]:
    """The page of a command.

    A flag that all its apps have also gets an entry of the command, and the search finds only that
    one.
    """
    shared = shared_entries(command)
    marks = "#" * (len(command.words) - 1)
    yield f"{marks} {' '.join(command.words)}"
    yield paragraphs(command.about.strip())
    yield code(command.usage)
    if command.examples:
        yield code(command.examples)
    if command.subcommands:
        yield table(command, lambda words: f"#{'-'.join(words)}")

    yield from listing(command.words, command.entries, unsearched)
    if shared:
        yield "## Flags of every app\n\nThese flags come after the name of the app."
        yield from listing(command.words, shared)

    for subcommand, _ in command.subcommands:
        yield from blocks(subcommand, shared)


def command_line(program: str) -> tuple[str, dict[str, str]]:
    """An overview, and a page for each command."""
    top = read_command(program, ["gristmill"])
    overview = [
        "",
        code(top.usage),
        table(top, lambda words: f"cli/{words[-1]}.md"),
        *listing(top.words, top.entries),
    ]
    overview += ["## Examples and exit codes", code(top.examples)]

    pages = {}
    for command, _ in top.subcommands:
        name = command.words[-1]
        pages[name] = "\n\n".join(blocks(command))
    return "\n\n".join(overview), pages


def escaped(text: str) -> str:
    """Text for the cell of a table. Only its code is Markdown."""
    pieces = re.split(r"(`[^`]*`)", text)
    # Prose and code alternate.
    for index in range(0, len(pieces), 2):
        prose = html.escape(pieces[index], quote=False)
        pieces[index] = re.sub(r"([\\*_|\[\]])", r"\\\1", prose)
    return "".join(pieces)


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
            indent, name, value = key.groups()
            depth = len(indent) // 2
            del path[depth:]
            path.append(name)

            is_top_level_value = len(path) == 1 and value != ""
            table = "General" if is_top_level_value else path[0]
            rows = tables.setdefault(table, [])
            if comment:
                meaning = escaped(" ".join(comment))
                rows.append(f"| `{'.'.join(path)}` | {meaning} |\n")
        comment = []

    return "".join(
        f"\n## {name}\n\n| value | meaning |\n|---|---|\n{''.join(rows)}"
        for name, rows in tables.items()
    )
