#!/usr/bin/env python3
"""Builds the manual as a site, and fails at a broken link: build.py FOLDER

docs/README.md gives the navigation. The pages are copied to a temporary folder, together with all
that they link to. A link to a source file leads to a page that shows it.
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

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
CONTENTS = "docs/README.md"
COMMANDS = "docs/reference/cli.md"
LINK = re.compile(r'(\]\(|src="|srcset=")([^)":#\s]+)(?=[)"#])')
FENCE = re.compile(r"(^ *```.*?^ *```$)", re.MULTILINE | re.DOTALL)
COMMENT = re.compile(r"^ *<!--.*-->\n", re.MULTILINE)
# A heading of a generated page, with its own anchor.
ANCHORED = re.compile(r'^(#+) <a id="(.*?)"></a>(.*)$', re.MULTILINE)
IMAGES = (".png", ".svg")


def site_path(path: str) -> str:
    """Where a file or a folder of the repository is in the site."""
    if path == "README.md":
        return "index.md"
    if path == CONTENTS:
        return "contents.md"
    if path.endswith((".md", *IMAGES)):
        return path.removeprefix("docs/")
    return f"source/{path}.md"


def is_listed(name: str) -> bool:
    return name not in ("target", "__pycache__") and not name.startswith(".")


def source_page(path: str) -> str:
    """Shows a file, or lists a folder."""
    head = f"---\nsearch:\n  exclude: true\n---\n# {path}\n\n"
    source = ROOT / path
    if source.is_dir():
        names = sorted(entry.name for entry in source.iterdir() if is_listed(entry.name))
        return head + "".join(f"- [{name}]({source.name}/{name})\n" for name in names)

    language = source.suffix[1:]
    return f"{head}````{language}\n{source.read_text()}````\n"


def copy_pages(pages: Path) -> None:
    """Copies the README and all that can be reached from it."""
    waiting = ["README.md"]
    seen = {"README.md"}

    def relinked(link: re.Match[str]) -> str:
        opening, address = link.groups()
        folder = posixpath.dirname(path)
        target = posixpath.normpath(posixpath.join(folder, address))
        if not (ROOT / target).exists():
            sys.exit(f"{path} links to {address}, which does not exist")

        if target not in seen:
            seen.add(target)
            waiting.append(target)

        site_folder = posixpath.dirname(site_path(path)) or "."
        return opening + posixpath.relpath(site_path(target), site_folder)

    def converted(prose: str) -> str:
        # Unlike GitHub, Python-Markdown shows the backslash before a bar in a table's code.
        prose = re.sub(r"`[^`\n]*`", lambda code: code[0].replace("\\|", "|"), prose)
        # The search leads to the id of a heading, not to an anchor within it.
        prose = ANCHORED.sub(r"\1 [\3](#\2) {#\2}", prose)
        return LINK.sub(relinked, COMMENT.sub("", prose))

    while waiting:
        path = waiting.pop()
        copy = pages / site_path(path)
        copy.parent.mkdir(parents=True, exist_ok=True)
        if path.endswith(IMAGES):
            shutil.copy(ROOT / path, copy)
        elif path.endswith(".md"):
            pieces = FENCE.split((ROOT / path).read_text())
            # Prose and fenced code alternate.
            pieces[::2] = [converted(prose) for prose in pieces[::2]]
            copy.write_text("".join(pieces))
        elif (ROOT / path).is_dir():
            copy.write_text(converted(source_page(path)))
        else:
            copy.write_text(source_page(path))


def navigation() -> list[Any]:
    levels: list[list[Any]] = [[{"Home": "index.md"}]]
    for line in (ROOT / CONTENTS).read_text().splitlines():
        if heading := re.match(r"#(#+) (.*)", line):
            marks, title = heading.groups()
            del levels[len(marks) :]
            section: list[Any] = []
            levels[-1].append({title: section})
            levels.append(section)
        elif item := re.match(r"- \[(.*?)\]\((.*?)\)", line):
            title, address = item.groups()
            path = posixpath.normpath(f"docs/{address}")
            if path == COMMANDS:
                commands = re.findall(r"\]\(cli/(.*?)\.md\)", (ROOT / COMMANDS).read_text())
                pages = [{name: f"reference/cli/{name}.md"} for name in commands]
                levels[-1].append({title: [{"All commands": site_path(path)}, *pages]})
            else:
                levels[-1].append({title: site_path(path)})
    return levels[0]


def main(folder: str) -> None:
    site = Path(folder)
    has_files = site.exists() and any(site.iterdir())
    is_earlier_site = (site / "contents.html").exists()
    if has_files and not is_earlier_site:
        sys.exit(f"{folder} has other files than an earlier site; name another folder")

    with tempfile.TemporaryDirectory() as scratch:
        pages = Path(scratch, "pages")
        settings = Path(scratch, "mkdocs.yml")
        copy_pages(pages)
        shutil.copy(HERE / "style.css", pages)
        base_settings = (HERE / "mkdocs.yml").read_text()
        nav = json.dumps(navigation())
        settings.write_text(f"{base_settings}\nnav: {nav}\n")

        built = subprocess.run([sys.executable, "-m", "zensical", "build", "--strict"], cwd=scratch)
        if built.returncode != 0:
            sys.exit(1)

        shutil.rmtree(site, ignore_errors=True)
        shutil.copytree(Path(scratch, "site"), site)


if __name__ == "__main__":
    arguments = sys.argv[1:]
    if len(arguments) != 1 or arguments[0].startswith("-"):
        sys.exit(__doc__)
    main(*arguments)
