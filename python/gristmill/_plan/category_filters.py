"""Lets the `filters` of `read_parquet` follow the order of categories.

The program compares values. So a comparison with a category becomes a test for the categories that
pass it.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from gristmill._codec import arrow, schemas
from gristmill._plan.graph import Files
from gristmill._plan.inspection import COMPARISONS, Inspector, compares_text
from gristmill._plan.nodes import Node, ReadFiles
from gristmill._plan.orders import reading_of_categories
from gristmill._plan.origins import Origin
from gristmill._plan.schema import Depth


def with_category_filters(inspector: Inspector, read: ReadFiles, files: Files) -> Files:
    """`files` is the completed source of `read`."""
    filters = files.settings.get("filters") or []
    names = {item[0] for conditions in filters for item in conditions if compares_text(item)}
    if not names or not arrow.is_installed():
        return files

    # The schemas of the footers also have the columns that the reader does not select.
    streams = inspector.resolver.sources.schema_of(read, Depth.FOOTERS).streams
    fields = (field for stream in streams for field in schemas.parsed(stream))
    if not any(field.name in names and getattr(field.type, "ordered", False) for field in fields):
        return files

    source = Node(ReadFiles(replace(read.files, settings={**read.files.settings, "columns": []})))

    def rewritten(condition: Any) -> Any:
        if not compares_text(condition):
            return condition

        name, sign, (bound,) = condition
        dictionaries = inspector.dictionaries_of(Origin(source, name), must_know=False)
        reading = reading_of_categories(name, dictionaries or [])
        if not reading:
            return condition

        categories = reading.categories
        if bound not in categories:
            raise ValueError(
                f"the filter of {name!r} compares with {bound!r}, which is not among its ordered "
                "categories; to compare their text, use the method filter"
            )
        passes = COMPARISONS[sign]
        bound_rank = categories.index(bound)
        chosen = [category for rank, category in enumerate(categories) if passes(rank, bound_rank)]
        return name, "in", chosen

    new_filters = [list(map(rewritten, conditions)) for conditions in filters]
    return replace(files, settings={**files.settings, "filters": new_filters})
