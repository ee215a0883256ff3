#!/usr/bin/env python3
"""Writes the references of Python, the command line and the chart: generate.py PROGRAM [FOLDER]

PROGRAM is a build of `gristmill` with the default features. FOLDER is `docs/reference` by default.
The package and the chart are those of this clone.
"""

from __future__ import annotations

import sys
from pathlib import Path

import chart_page
import command_pages

ROOT = Path(__file__).resolve().parents[2]


def pages(program: str) -> dict[str, str]:
    """The text of each page, by its path in the folder."""
    # The package of this clone goes before an installed one.
    sys.path.insert(0, str(ROOT / "python"))
    import python_pages

    values = (ROOT / "k8s/deploy/chart/values.yaml").read_text("utf-8")
    return {
        **python_pages.pages(),
        **command_pages.pages(program),
        "chart.md": chart_page.page(values),
    }


def main(program: str, folder: str = str(ROOT / "docs/reference")) -> None:
    texts = pages(program)

    # A command may have been removed.
    for page in Path(folder).glob("cli/*.md"):
        page.unlink()

    Path(folder, "cli").mkdir(parents=True, exist_ok=True)
    for path, text in texts.items():
        Path(folder, path).write_text(text, "utf-8")


if __name__ == "__main__":
    arguments = sys.argv[1:]
    if len(arguments) not in (1, 2) or arguments[0].startswith("-"):
        sys.exit(__doc__)
    main(*arguments)
