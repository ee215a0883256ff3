"""The reference of the Helm chart, from the comments in its `values.yaml`."""

from __future__ import annotations

import re

import markup

INTRODUCTION = (
    "These are the values in the chart's [values.yaml](../../k8s/deploy/chart/values.yaml). "
    "[Gristmill on Kubernetes](../../k8s/README.md) shows how to install it."
)


def page(values: str) -> str:
    """A table for each key at the top, with the values below it that have a comment."""
    sections: dict[str, list[list[str]]] = {"General": []}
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
            section = "General" if is_top_level_value else path[0]
            rows = sections.setdefault(section, [])
            if comment:
                rows.append([f"`{'.'.join(path)}`", markup.prose(" ".join(comment))])
        comment = []

    blocks = [INTRODUCTION]
    for section, rows in sections.items():
        blocks += [f"## {section}", markup.table(["value", "meaning"], rows)]
    return markup.page("Helm chart", blocks)
