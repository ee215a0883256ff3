"""The reference of the command line, from the program's help: an overview, and a page for each command."""

from __future__ import annotations

import itertools
import os
import re
import subprocess
import sys
from dataclasses import dataclass, field
from typing import Callable, Iterator, NamedTuple

import markup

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
# What clap appends to a description.
REMARK = re.compile(r"\[((?:default|possible values|alias|aliases): .*?)\]")
# Its only flags are those that choose a cluster, and `--help`.
PLAIN_CLIENT = "admin"
# The commands whose pages link to that of another command for all that the two have in common.
BASES = {"submit": "run", "check": "run", "master": "serve", "worker": "serve"}
CLIENT_NOTE = (
    "It also takes the [flags that choose a cluster](../cli.md#flags-that-choose-a-cluster)."
)


@dataclass(frozen=True)
class Entry:
    """An argument or a flag of a command."""

    # Commands may list the same flag in different groups.
    group: str = field(compare=False)
    syntax: str
    # As Markdown.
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
        [*words, "--help"],
        executable=program,
        check=True,
        capture_output=True,
        encoding="utf-8",
        # The width of a terminal must not change the pages.
        stdin=subprocess.DEVNULL,
        env={**os.environ, "COLUMNS": "100", "NO_COLOR": "1"},
    )
    parts = HELP.match(process.stdout)
    if not parts:
        sys.exit(f"the help of {' '.join(words)} has no usage")

    lists = parts["lists"]
    entries = []
    for group, body in GROUP.findall(lists):
        for syntax, about in ENTRY.findall(body):
            entries.append(Entry(group, syntax, paragraphs(about)))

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
        about=paragraphs(parts["about"]),
        usage=parts["usage"],
        entries=[entry for entry in entries if entry.name != "help"],
        examples=parts["examples"] or "",
        has_apps=lists.startswith("Apps:"),
        subcommands=subcommands,
    )


def paragraphs(text: str) -> str:
    """Help text as Markdown, with the possible values of a flag as a list."""
    blocks = []
    for paragraph in re.split(r"\n\s*\n", text.strip()):
        first, *values = re.split(r"\n +- (?=\S+: )", paragraph)
        line = " ".join(first.split())
        blocks.append(markup.prose(REMARK.sub(r"(\1)", line)))
        if values:
            blocks.append("\n".join(f"- {markup.prose(value)}" for value in values))
    return "\n\n".join(blocks)


def listing(words: list[str], entries: list[Entry], addresses: dict[Entry, str]) -> Iterator[str]:
    """Describes each new entry, and records its link in `addresses`. Links to known entries.

    The search of the site finds headings, so each description has one.
    """
    described = [entry for entry in entries if entry in addresses]
    new = [entry for entry in entries if entry not in addresses]
    for group, members in itertools.groupby(new, lambda entry: entry.group):
        yield f"**{group}**"
        for entry in members:
            anchor = f"{'-'.join(words)}--{entry.name}"
            addresses[entry] = f"#{anchor}"
            title = " ".join([*words[1:], entry.syntax])
            yield markup.heading(4, f"`{title}`", anchor)
            yield entry.about

    if described:
        yield f"**As for other commands:** {links(described, addresses)}"


def links(entries: list[Entry], addresses: dict[Entry, str]) -> str:
    return ", ".join(f"[`{entry.syntax}`]({addresses[entry]})" for entry in entries)


def flags(
    words: list[str], entries: list[Entry], client_flags: list[Entry], addresses: dict[Entry, str]
) -> Iterator[str]:
    """Like `listing`, with one link in place of the flags that all clients of a cluster have."""
    if not all(flag in entries for flag in client_flags):
        yield from listing(words, entries, addresses)
        return

    yield from listing(words, [entry for entry in entries if entry not in client_flags], addresses)
    yield CLIENT_NOTE


def contents(command: Command, link: Callable[[list[str]], str]) -> str:
    rows = []
    for subcommand, about in command.subcommands:
        name = subcommand.words[-1]
        rows.append([f"[`{name}`]({link(subcommand.words)})", paragraphs(about)])
    return markup.table(["app" if command.has_apps else "command", "purpose"], rows)


def shared_entries(command: Command) -> list[Entry]:
    """The flags that all apps of a command have, as its first app describes them."""
    if not command.has_apps or not command.subcommands:
        return []

    apps = [app for app, _ in command.subcommands]
    common = set.intersection(*({entry.syntax for entry in app.entries} for app in apps))
    return [entry for entry in apps[0].entries if entry.syntax in common]


def own_entries(command: Command) -> dict[str, list[Entry]]:
    """The entries of each subcommand, without the flags of every app."""
    shared = shared_entries(command)
    return {
        subcommand.words[-1]: [entry for entry in subcommand.entries if entry not in shared]
        for subcommand, _ in command.subcommands
    }


def flags_of_every_app(
    command: Command, client_flags: list[Entry], addresses: dict[Entry, str]
) -> Iterator[str]:
    shared = shared_entries(command)
    if shared:
        yield "## Flags of every app"
        yield "These flags come after the name of the app."
        yield from flags(command.words, shared, client_flags, addresses)


def blocks(
    command: Command, client_flags: list[Entry], addresses: dict[Entry, str]
) -> Iterator[str]:
    """A command and its subcommands, without the command's heading."""
    yield command.about
    yield markup.fenced("text", f"{command.usage}\n{command.examples}")
    if command.subcommands:
        yield contents(command, lambda words: f"#{'-'.join(words)}")
    yield from flags(command.words, command.entries, client_flags, addresses)
    yield from flags_of_every_app(command, client_flags, addresses)

    entries = own_entries(command)
    for subcommand, _ in command.subcommands:
        marks = "#" * len(command.words)
        yield f"{marks} {' '.join(subcommand.words)}"
        own = subcommand._replace(entries=entries[subcommand.words[-1]])
        yield from blocks(own, client_flags, addresses)


def differences(
    command: Command, base: Command, client_flags: list[Entry], addresses: dict[Entry, str]
) -> Iterator[str]:
    """Like `blocks`, for a command that takes the apps of `base`. Says only how its apps differ."""
    base_name = base.words[-1]
    entries = own_entries(command)
    apps = ", ".join(f"[`{app}`]({base_name}.md#gristmill-{base_name}-{app})" for app in entries)

    yield command.about
    yield markup.fenced("text", f"{command.usage}\n{command.examples}")
    yield f"It takes these apps of `{base_name}` with their own flags, except as noted below: {apps}."
    yield from flags(command.words, command.entries, client_flags, addresses)
    yield from flags_of_every_app(command, client_flags, addresses)

    base_entries = own_entries(base)
    for app, _ in command.subcommands:
        inherited = base_entries[app.words[-1]]
        syntaxes = {entry.syntax for entry in app.entries}
        missing = [entry for entry in inherited if entry.syntax not in syntaxes]
        added = [entry for entry in entries[app.words[-1]] if entry not in inherited]
        if missing or added:
            yield f"## {' '.join(app.words)}"
            yield from listing(app.words, added, addresses)
        if missing:
            yield f"**It does not take:** {links(missing, addresses)}"


def pages(program: str) -> dict[str, str]:
    """The text of each page, by its path in `docs/reference`."""
    top = read_command(program, ["gristmill"])
    commands = {command.words[-1]: command for command, _ in top.subcommands}

    client_flags = commands[PLAIN_CLIENT].entries
    overview = [
        "Each command and each app prints its part of these pages with `--help`. "
        "`gristmill --version` prints the version.",
        contents(top, lambda words: f"cli/{words[-1]}.md"),
        "## Examples and exit codes",
        markup.fenced("text", top.examples),
        "## Flags that choose a cluster",
        *listing(top.words, client_flags, {}),
    ]

    texts = {"cli.md": markup.page("Command line", overview)}
    described: dict[str, dict[Entry, str]] = {}
    # A base comes before the commands that link to it.
    for name in sorted(commands, key=lambda name: name in BASES):
        command = commands[name]
        base = BASES.get(name, "")
        addresses = {
            entry: f"{base}.md{anchor}" for entry, anchor in described.get(base, {}).items()
        }
        if base and command.has_apps:
            body = list(differences(command, commands[base], client_flags, addresses))
        else:
            body = list(blocks(command, client_flags, addresses))

        described[name] = addresses
        texts[f"cli/{name}.md"] = markup.page(f"gristmill {name}", body)
    return texts
