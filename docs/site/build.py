#!/usr/bin/env python3
"""Builds the manual as a site, and fails at a broken link: build.py FOLDER [PROGRAM]

docs/README.md gives the navigation. The pages are copied to a temporary folder, together with all
that they link to. A link to a source file leads to a page that shows it. PROGRAM, by default
`gristmill`, gives the reference of the command line.
"""

from __future__ import annotations

import json
import posixpath
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

import generated

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
CONTENTS = "docs/README.md"
COMMANDS = "docs/reference/cli.md"
CHART = "docs/reference/chart.md"
LINK = re.compile(r'(\]\(|src="|srcset=")([^)":#\s]+)(?=[)"#])')
FENCE = re.compile(r"(^ *```.*?^ *```$)", re.MULTILINE | re.DOTALL)
# A line that is only a comment, or that ends in the mark for readers of the Markdown.
HIDDEN = re.compile(r"^(?: *<!--.*-->|.*<!-- not on the site -->)\n", re.MULTILINE)
IMAGES = (".png", ".svg")


def placed(path: str) -> str:
    """Where a file or a folder of the repository is in the site."""
    if path.endswith((".md", *IMAGES)):
        return {"README.md": "index.md", CONTENTS: "contents.md"}.get(
            path, path.removeprefix("docs/")
        )
    return f"source/{path}.md"


def source_page(path: str) -> str:
    """Shows a file, or lists a folder."""
    head, own = f"---\nsearch:\n  exclude: true\n---\n# {path}\n\n", ROOT / path
    if own.is_dir():
        names = sorted(
            one.name
            for one in own.iterdir()
            if one.name not in ("target", "__pycache__") and one.name[0] != "."
        )
        return head + "".join(f"- [{name}]({own.name}/{name})\n" for name in names)
    return f"{head}````{own.suffix[1:]}\n{own.read_text()}````\n"


def copy_pages(pages: Path, additions: dict[str, str]) -> None:
    """Copies the README and all that can be reached from it."""
    waiting = ["README.md"]
    seen = {"README.md"}

    def relinked(link: re.Match[str]) -> str:
        target = posixpath.normpath(posixpath.join(posixpath.dirname(path), link[2]))
        if not (ROOT / target).exists():
            sys.exit(f"{path} links to {link[2]}, which does not exist")
        waiting.extend({target} - seen)
        seen.add(target)
        return link[1] + posixpath.relpath(placed(target), posixpath.dirname(placed(path)) or ".")

    def converted(prose: str) -> str:
        # Unlike GitHub, Python-Markdown shows the backslash before a bar in a table's code.
        prose = re.sub(r"`[^`\n]*`", lambda code: code[0].replace("\\|", "|"), prose)
        return LINK.sub(relinked, HIDDEN.sub("", prose))

    while waiting:
        path = waiting.pop()
        copy = pages / placed(path)
        copy.parent.mkdir(parents=True, exist_ok=True)
        if path.endswith(IMAGES):
            shutil.copy(ROOT / path, copy)
        elif path.endswith(".md"):
            pieces = FENCE.split((ROOT / path).read_text())
            copy.write_text(
                "".join(piece if n % 2 else converted(piece) for n, piece in enumerate(pieces))
                + additions.get(path, "")
            )
        else:
            copy.write_text(
                converted(source_page(path)) if (ROOT / path).is_dir() else source_page(path)
            )


def navigation(commands: list[str]) -> list[Any]:
    levels: list[list[Any]] = [[{"Home": "index.md"}]]
    for line in (ROOT / CONTENTS).read_text().splitlines():
        if heading := re.match(r"#(#+) (.*)", line):
            levels[len(heading[1]) :] = [[]]
            levels[-2].append({heading[2]: levels[-1]})
        elif item := re.match(r"- \[(.*?)\]\((.*?)\)", line):
            path = posixpath.normpath(f"docs/{item[2]}")
            below = [
                {"All commands": placed(path)},
                *({name: f"reference/cli/{name}.md"} for name in commands),
            ]
            levels[-1].append({item[1]: below if path == COMMANDS else placed(path)})
    return levels[0]


def main(folder: str, program: str = "gristmill") -> None:
    site = Path(folder)
    if site.exists() and any(site.iterdir()) and not (site / "contents.html").exists():
        sys.exit(f"{folder} has other files than an earlier site; name another folder")
    if not (found := shutil.which(program)):
        sys.exit(f"{program} is not installed; see docs/install.md")

    overview, commands = generated.command_line(found)
    with tempfile.TemporaryDirectory() as scratch:
        pages = Path(scratch, "pages")
        settings = Path(scratch, "mkdocs.yml")
        copy_pages(
            pages,
            {
                COMMANDS: overview,
                CHART: generated.chart((ROOT / "k8s/deploy/chart/values.yaml").read_text()),
            },
        )
        (pages / "reference/cli").mkdir()
        for name, text in commands.items():
            (pages / f"reference/cli/{name}.md").write_text(text)

        shutil.copy(HERE / "style.css", pages)
        Path(scratch, "python").symlink_to(ROOT / "python")
        settings.write_text(
            f"{(HERE / 'mkdocs.yml').read_text()}\nnav: {json.dumps(navigation(list(commands)))}\n"
        )
        if subprocess.run(
            [sys.executable, "-m", "zensical", "build", "--strict"], cwd=scratch
        ).returncode:
            sys.exit(1)

        shutil.rmtree(site, ignore_errors=True)
        shutil.copytree(Path(scratch, "site"), site)


if __name__ == "__main__":
    main(*sys.argv[1:]) if len(sys.argv) in (2, 3) and not sys.argv[1].startswith(
        "-"
    ) else sys.exit(__doc__)
