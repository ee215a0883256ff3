"""Plans the job of a mirror: which files it follows one by one, and the digest of its script.

`engine/src/output/table/select/mirror.rs` then decides which of these files the job reads.
"""

from __future__ import annotations

import json
import os
import re
import sys
from dataclasses import dataclass
from itertools import permutations
from pathlib import PurePosixPath
from typing import Mapping

from gristmill._checkpoint import fingerprints, named_files, task_files
from gristmill._checkpoint.file_states import Roots
from gristmill._client.checkpoints import digest
from gristmill._client.paths import located
from gristmill._client.places import Place, flags
from gristmill._plan import nodes
from gristmill._plan.graph import Files
from gristmill._plan.jobs import jobs_before
from gristmill._plan.nodes import Node, captures_of, files_of, nodes_of
from gristmill._plan.planner import Planner

JOINS = (nodes.JoinRows, nodes.JoinPairs, nodes.SemiJoin)
# What users call the operations whose rows may depend on several files.
MIXING_NAMES: dict[type, str] = {
    nodes.Aggregate: "a total",
    nodes.Counted: "a numbering",
    nodes.Distinct: "distinct",
    nodes.MapGroups: "map_groups",
    nodes.Repartition: "a number of parts, or a function with state",
    nodes.Sample: "a sample",
    nodes.Shuffle: "shuffle",
    nodes.Sort: "a sort",
}
SCRIPT_DIGITS = 15
WILDCARD_AND_REST = re.compile(r"[^/]*[*?\[{].*")


@dataclass
class Mirror:
    last: Node
    followed: list[Files]
    # The options of the writer that shape its rows.
    shape: tuple[object, ...]

    def flags(
        self, planner: Planner, place: Place, seeds: Mapping[str, int], opened_log: str | None
    ) -> list[str]:
        """`opened_log` is that of the job's checkpoint."""
        from gristmill._plan.saving import functions_of, main_of

        code = dict(functions_of(planner))
        digests = fingerprints.of_functions(code, dict(seeds), main_of(place._is_attached))
        named = [function.depends_on for function in planner.functions_with_options()]
        steps = {**planner.description(on_cluster=False), "actors": None, "imports": None}
        script = digest(
            sorted(digests["fingerprints"].items()),
            [named_files.digests_of(paths) for paths in named],
            sorted(task_files.check(opened_log, Roots()).items()) if opened_log else [],
            json.dumps(steps, sort_keys=True),
            [spelling_of(files, place) for files in files_of(self.last)],
            competing_paths(self.followed, place),
            sorted(place._variables.items()),
            self.shape,
        )

        operation = self.mixing_operation(bool(seeds))
        if operation:
            print(
                f"gristmill: the mirror has {operation}, so any change computes all of it anew",
                file=sys.stderr,
            )
        return flags(mirror=int(script[:SCRIPT_DIGITS], 16), mixes_inputs=bool(operation))

    def mixing_operation(self, is_seeded: bool) -> str:
        """Names an operation by which a row may depend on several followed files, if any."""
        if is_seeded:
            return "a seed"

        followed: set[Node] = set()
        for node in nodes_of(self.last):
            operation = node.operation
            if isinstance(operation, nodes.ReadFiles) and operation.files in self.followed:
                followed.add(node)

            sides = [input_ in followed for input_ in node.inputs]
            if any(sides):
                followed.add(node)
                name = name_if_mixing(operation, sides)
                if name:
                    return name
        return ""


def name_if_mixing(operation: nodes.Operation, followed_sides: list[bool]) -> str:
    if any(capture.is_stateful for capture in captures_of(operation)):
        return "a function with state"
    if isinstance(operation, nodes.Union):
        return "" if all(followed_sides) else "a union with other records"
    if isinstance(operation, JOINS):
        return "" if keeps_to_one_side(operation, followed_sides) else "this join"
    if isinstance(operation, nodes.ByKey):
        return operation.name
    if isinstance(operation, nodes.Transform):
        sees_tasks = any(operator.depends_on_task_boundaries for operator in operation.operators)
        return "an operation across rows" if sees_tasks else ""

    default = "an operation across rows" if operation.is_shuffle else ""
    return MIXING_NAMES.get(type(operation), default)


def keeps_to_one_side(join: nodes.Operation, followed_sides: list[bool]) -> bool:
    """Whether each row of a join stems from one row of its followed side."""
    how = getattr(join, "how", "left")
    if followed_sides == [True, False]:
        return how in ("inner", "left")
    return followed_sides == [False, True] and how in ("inner", "right")


def followed_files(last: Node) -> list[Files]:
    """The files that the mirror records. It only looks rows up in the other side of a join."""
    if any(isinstance(node.operation, nodes.ReadDataset) for node in nodes_of(last)):
        raise ValueError("a mirror cannot follow read_dataset; use read_parquet")

    read_earlier = {files for earlier in jobs_before(last) for files in files_of(earlier)}
    found: dict[Node, list[Files]] = {}
    for node in nodes_of(last):
        operation = node.operation
        sides = [found[input_] for input_ in node.inputs]
        if isinstance(operation, nodes.ReadFiles):
            found[node] = [] if operation.files in read_earlier else [operation.files]
        elif isinstance(operation, JOINS):
            left, right = sides
            prefers_right = getattr(operation, "how", "") == "right"
            found[node] = (right or left) if prefers_right else (left or right)
        else:
            found[node] = list(dict.fromkeys(files for side in sides for files in side))

    if not found[last]:
        raise ValueError(
            "a mirror needs files that this job reads, without a cache, a limit, with_row_index or "
            "a random_split without a key between; otherwise write with overwrite=True"
        )
    if any(len(set(files.paths)) < len(files.paths) for files in found[last]):
        raise ValueError("a mirror reads each file once; remove the paths that are listed twice")
    return found[last]


def paths_of(files: Files, place: Place) -> list[str]:
    return files.paths if place._cluster else [located(path, files.folder) for path in files.paths]


def spelling_of(files: Files, place: Place) -> str:
    """How the names of these files begin. Rows may hold such a name, or take columns from it."""
    paths = paths_of(files, place)
    return paths[0] if len(paths) == 1 else os.path.dirname(os.path.commonprefix(paths))


def competing_paths(followed: list[Files], place: Place) -> list[list[str]]:
    """The paths of each source, if a file could move from one to another. A table does not record
    which source has read a file.
    """
    spellings = [spelling_of(files, place) for files in followed]
    folders = [PurePosixPath(WILDCARD_AND_REST.sub("", spelling)) for spelling in spellings]
    if any(inner.is_relative_to(outer) for inner, outer in permutations(folders, 2)):
        return [sorted(paths_of(files, place)) for files in followed]
    return []
