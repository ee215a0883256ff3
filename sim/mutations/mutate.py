#!/usr/bin/env python3
"""Measures how many random mistakes the simulator finds: mutate.py FOLDER [--count 100] [--runs
400] [--seed N]

cargo-mutants lists the mutations. A random sample of them goes into a copy of the sources in
FOLDER, which is built once: a function with a mutation has both bodies, and a variable chooses one.
FOLDER/survivors.txt then shows the mutations that no run has found.
"""

from __future__ import annotations

import argparse
import json
import os
import random
import re
import resource
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Iterator

ROOT = Path(__file__).resolve().parents[2]
CARGO = os.environ.get("CARGO", "cargo")
MUTATED = [
    "cluster/src/control",
    "cluster/src/node",
    "cluster/src/publish",
    "raft/src",
    "engine/src/graph",
]
# Code for tests, and the disks and tools of real nodes, which the simulator replaces.
SPARED = [
    "tests.rs",
    "**/tests/**",
    "fuzz.rs",
    "suite.rs",
    "raft/src/model/**",
    "switchboard.rs",
    "promise.rs",
    "verify.rs",
    "report.rs",
]
SPARED += [f"raft/src/disk/{name}.rs" for name in ("folder", "generation", "sled_kv", "worker")]
# About half of all mutations do not compile, so more are drawn.
SURPLUS = 2.5
# A run that needs more has found its mutation too.
MAX_SECONDS = 60
MAX_BYTES = 4 << 30
SIGNATURE = re.compile(r"^ *(pub(\(.*?\))? )?(const |async |unsafe )*fn .*?\{\n", re.S | re.M)


@dataclass(frozen=True)
class Mutation:
    number: int
    name: str
    file: str
    # Offsets in the file: of the braces around its function's body, and of the text that it
    # replaces.
    body: tuple[int, int]
    span: tuple[int, int]
    replacement: str

    def applied(self, text: str, start: int, end: int) -> str:
        span_start, span_end = self.span
        return f"{text[start:span_start]} {self.replacement} {text[span_end:end]}"


@dataclass
class Trial:
    """What the runs so far have shown about a mutation."""

    mutation: Mutation
    # Runs that call its function, and those of them that it changes.
    runs: int = 0
    changed: int = 0
    found: str = ""

    def __str__(self) -> str:
        survives = (
            f"SURVIVES ({self.runs} runs call its function, {self.changed} have another trace)"
        )
        return f"{self.mutation.number} {self.mutation.name}: {self.found or survives}"


def output(*words: str | Path, cwd: Path = ROOT) -> str:
    return subprocess.run(words, cwd=cwd, check=True, stdout=subprocess.PIPE, text=True).stdout


def draw_sample(count: int, seed: int) -> list[Any]:
    """A random sample of the mutations in functions, as cargo-mutants describes them."""
    if not shutil.which("cargo-mutants"):
        sys.exit(
            "cargo-mutants is missing; install it with: cargo install --locked cargo-mutants@27.1.0"
        )

    words = [
        "cargo-mutants",
        "mutants",
        "--workspace",
        "--list",
        "--no-shuffle",
        *(f"--file={folder}/**/*.rs" for folder in MUTATED),
    ]
    words += [f"--exclude={glob}" for glob in SPARED]
    all_names = sorted(set(output(*words).splitlines()))
    print(f"seed {seed}: drawing from {len(all_names)} mutations", flush=True)
    names = random.Random(seed).sample(all_names, count)

    # The description of all would take minutes.
    places = [name.split(" ")[0] for name in names]
    filters = [f"--re=^{re.escape(place)}" for place in places]
    descriptions = json.loads(output(*words, "--json", *filters))
    described = {description["name"]: description for description in descriptions}
    return [described[name] for name in names if described[name]["function"]]


def locate(number: int, description: Any) -> Mutation:
    """Finds the body of the function: rustfmt ends a line with its opening brace."""
    text = (ROOT / description["file"]).read_text()
    lines = text.split("\n")

    def offset(position: Any) -> int:
        lines_before = lines[: position["line"] - 1]
        line_start = sum(len(line) + 1 for line in lines_before)
        column: int = position["column"]
        return line_start + column - 1

    function = description["function"]["span"]
    first_line_start = text.rfind("\n", 0, offset(function["start"])) + 1
    signature = SIGNATURE.search(text, first_line_start)
    assert signature, description["name"]

    opening_brace = signature.end() - len("{\n")
    span = description["span"]
    return Mutation(
        number=number,
        name=description["name"],
        file=description["file"],
        body=(opening_brace, offset(function["end"])),
        span=(offset(span["start"]), offset(span["end"])),
        replacement=description["replacement"],
    )


def switched(text: str, mutations: list[Mutation]) -> tuple[str, dict[int, list[Mutation]]]:
    """A file with these mutations, and those to blame for an error in each of its lines."""
    result = ""
    blamed = {}
    copied_up_to = 0

    def add(more: str, suspects: list[Mutation]) -> None:
        nonlocal result
        first = result.count("\n") + 1
        result += more
        last = result.count("\n") + 1
        for line in range(first, last + 1):
            blamed[line] = suspects

    for start, end in sorted({mutation.body for mutation in mutations}):
        in_function = [mutation for mutation in mutations if mutation.body == (start, end)]
        if start < copied_up_to:
            raise ValueError(
                f"{in_function[0].name} is inside another mutated function; choose another seed"
            )

        signature = text.rfind("fn ", 0, start)
        add(text[copied_up_to:signature], [])
        add(text[signature:start] + "{\n", in_function)
        for mutation in in_function:
            add(
                f"if gristmill_mutation::is!({mutation.number}) {mutation.applied(text, start, end)} else\n",
                [mutation],
            )

        add(text[start:end] + "\n}", in_function)
        copied_up_to = end
    return result + text[copied_up_to:], blamed


def write(path: Path, content: bytes) -> None:
    """Leaves an equal file alone, so that cargo does not compile it again."""
    if not path.exists() or path.read_bytes() != content:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content)


def copy_sources(folder: Path, mutations: list[Mutation]) -> dict[str, dict[int, list[Mutation]]]:
    """Returns the mutations to blame for each line of each file."""
    blamed = {}
    crates = {path.split("/")[0] for path in MUTATED}
    manifests = {f"{crate}/Cargo.toml" for crate in crates}
    names = output("git", "ls-files", "--cached", "--others", "--exclude-standard")
    for name in names.splitlines():
        if not (ROOT / name).is_file():
            continue
        content = (ROOT / name).read_bytes()
        in_file = [mutation for mutation in mutations if mutation.file == name]
        if in_file:
            text, blamed[name] = switched(content.decode(), in_file)
            content = text.encode()
        elif name in manifests:
            content += b'\n[dependencies.gristmill-mutation]\npath = "../sim/mutations"\n'
        write(folder / name, content)

    crate = '[package]\nname = "gristmill-mutation"\nedition = "2024"\n[lib]\npath = "switch.rs"\n'
    write(folder / "sim/mutations/Cargo.toml", crate.encode())
    return blamed


def lines_of(message: Any) -> Iterator[tuple[str, int]]:
    """The places of a compiler's message, the primary one first, and outside of macros."""
    for span in sorted(message["spans"], key=lambda span: not span["is_primary"]):
        while span["expansion"]:
            span = span["expansion"]["span"]
        yield span["file_name"], span["line_start"]
    for child in message["children"]:
        yield from lines_of(child)


def suspects_of(error: Any, blamed: dict[str, dict[int, list[Mutation]]]) -> list[Mutation]:
    """The mutations at the first place of a compiler's error that has any."""
    for file, line in lines_of(error):
        suspects = blamed.get(file, {}).get(line)
        if suspects:
            return suspects
    return []


def build(folder: Path, mutations: list[Mutation]) -> tuple[str, list[Mutation]]:
    """Drops mutations until the copy compiles.

    Returns the simulator, and the mutations that it has.
    """
    # The next run in this folder knows them, and compiles only what has changed.
    dropped = folder / "dropped.txt"
    names = set(dropped.read_text().splitlines()) if dropped.exists() else set()
    while True:
        mutations = [mutation for mutation in mutations if mutation.name not in names]
        blamed = copy_sources(folder, mutations)
        words = [
            CARGO,
            "build",
            "--release",
            "-p",
            "gristmill-sim",
            "--keep-going",
            "--message-format=json",
        ]
        built = subprocess.run(words, cwd=folder, stdout=subprocess.PIPE, text=True)
        messages = [json.loads(line) for line in built.stdout.splitlines()]
        if built.returncode == 0:
            programs = [message["executable"] for message in messages if message.get("executable")]
            return programs[0], mutations

        diagnostics = [message.get("message", {}) for message in messages]
        errors = [diagnostic for diagnostic in diagnostics if diagnostic.get("level") == "error"]
        broken: set[Mutation] = set()
        for error in errors:
            broken.update(suspects_of(error, blamed))

        if not broken:
            sys.exit("".join(error["rendered"] for error in errors) + "the copy does not compile")

        names.update(mutation.name for mutation in broken)
        dropped.write_text("\n".join(sorted(names)))


def simulate(program: str, seed: int, trials: list[Trial]) -> tuple[bool, str]:
    """Whether the run passes with these mutations, and what it prints."""
    variables = {
        **os.environ,
        "GRISTMILL_MUTATIONS": " ".join(str(trial.mutation.number) for trial in trials),
    }
    words = [program, "run", "--swarm", f"--seed={seed}"]
    try:
        done = subprocess.run(
            words, env=variables, capture_output=True, text=True, timeout=MAX_SECONDS
        )
    except subprocess.TimeoutExpired:
        return False, "the run does not end"
    return done.returncode == 0, done.stdout + done.stderr


def try_seed(program: str, seed: int, trials: list[Trial]) -> None:
    """Runs a seed with each mutation that is not found yet.

    A run that never calls its function would be as usual, and is left out.
    """
    passes, usual = simulate(program, seed, [])
    if not passes:
        print(f"seed {seed} fails without a mutation, and is left out", flush=True)
        return

    unfound = [trial for trial in trials if not trial.found]
    called = [trial for trial in unfound if f"calls {trial.mutation.number}\n" in usual]

    # Mutations that seldom change a trace share a run. Only if its trace differs, each half gets a
    # run of its own.
    quiet = [trial for trial in called if trial.changed * 10 < trial.runs]
    groups = [quiet]
    for trial in called:
        if trial not in quiet:
            groups.append([trial])

    for trial in called:
        trial.runs += 1

    while groups:
        candidates = groups.pop()
        group = [trial for trial in candidates if not trial.found]
        if not group:
            continue

        passes, printed = simulate(program, seed, group)
        if passes and printed in usual:
            continue

        if len(group) > 1:
            groups += [group[::2], group[1::2]]
        elif passes:
            group[0].changed += 1
        else:
            last_line = printed.strip().splitlines()[-1:]
            ending = str(last_line)[:100]
            group[0].found = f"found by seed {seed} ({ending})"
            print(group[0], flush=True)


def excerpt(mutation: Mutation) -> str:
    text = (ROOT / mutation.file).read_text()
    span_start, span_end = mutation.span
    start = text.rfind("\n", 0, span_start) + 1
    end = text.find("\n", span_end)
    return f"- {text[start:end].strip()}\n+ {mutation.applied(text, start, end).strip()}\n"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--count", type=int, default=100, help="number of mutations")
    parser.add_argument("--runs", type=int, default=400, help="most runs for each")
    parser.add_argument(
        "--seed",
        type=int,
        default=random.randrange(1 << 20),
        help="chooses the mutations and the runs",
    )
    parser.add_argument(
        "--only",
        type=int,
        nargs="+",
        metavar="N",
        help="run only these mutations of the seed's sample",
    )
    options = parser.parse_args()
    folder = options.folder.resolve()
    sample = draw_sample(round(options.count * SURPLUS), options.seed)
    mutations = [locate(number, description) for number, description in enumerate(sample)]
    program, mutations = build(folder, mutations)
    program = shutil.copy(program, folder / "mutated-sim")
    mutations = mutations[: options.count]
    if options.only:
        mutations = [mutation for mutation in mutations if mutation.number in options.only]

    trials = [Trial(mutation) for mutation in mutations]
    resource.setrlimit(resource.RLIMIT_AS, (MAX_BYTES, MAX_BYTES))
    seeds = range(options.seed * 1000, options.seed * 1000 + options.runs)
    with ThreadPoolExecutor(os.cpu_count()) as pool:
        finished = pool.map(lambda seed: try_seed(program, seed, trials), seeds)
        for runs, _ in enumerate(finished, start=1):
            survivors = "".join(
                f"{trial}\n{excerpt(trial.mutation)}\n" for trial in trials if not trial.found
            )
            (folder / "survivors.txt").write_text(f"After {runs} runs:\n\n{survivors}")

    found = [trial for trial in trials if trial.found]
    print(f"{len(found)} of {len(trials)} mutations were found")


if __name__ == "__main__":
    main()
