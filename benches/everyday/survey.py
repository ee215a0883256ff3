"""Times one operation of a Dataset, or its equivalent in Daft, Polars or DuckDB.

    survey.py make DATA TEXT [ROWS [SEED]]    writes the inputs; TEXT is a large file of prose
    survey.py list                            prints the names of the jobs
    survey.py TOOL DATA JOB                   prints the tool, the job, the seconds of the action,
                                              the seconds with imports, and the number of rows

TOOL is gristmill, cluster, daft, polars or duckdb. `cluster` is Gristmill after `gm.connect()`,
with DATA as the store's folder. A tool that lacks a job prints nothing.
Daft reports its use, so run it without a network.
"""

from __future__ import annotations

import os
import sys
import tempfile
import time
import zlib
from typing import Any, Callable, Dict

BEGAN = time.perf_counter()

# A job returns its number of rows, a result to write as Parquet, or a function that writes it.
Jobs = Dict[str, Callable[[], Any]]
# Gives the path of an input from its name.
Locate = Callable[[str], str]


def label(text: str) -> str:
    return text[:4].upper()


def is_long(text: str) -> bool:
    return len(text.split()) > 150


def pieces(text: str) -> list[str]:
    return [text[start : start + 400] for start in range(0, len(text), 400)]


def last_turn(messages: Any) -> int:
    return len(messages[-1]["content"])


def checksum(blob: bytes) -> int:
    return zlib.crc32(blob)


class Model:
    def __call__(self, row: Any) -> str:
        return label(row["note"])


def make(data: str, text: str, rows: int = 4_000_000, seed: int = 1) -> None:
    import duckdb
    import numpy as np
    import pyarrow as pa
    import pyarrow.parquet as pq

    random = np.random.default_rng(seed)
    os.makedirs(data, exist_ok=True)
    duckdb.sql(f"""copy (select i as id, (hash(i, {seed}, 1) % {rows // 8 + 1})::bigint as rider, 'zone-' || (hash(i, {seed}, 2) % 260) as zone,
        timestamp '2026-01-01' + to_seconds((hash(i, {seed}, 3) % 30000000)::bigint) as began, (hash(i, {seed}, 4) % 90000) / 100.0 as fare,
        (hash(i, {seed}, 5) % 2000) / 100.0 as tip, (hash(i, {seed}, 6) % 6)::int as seats, hash(i, {seed}, 7) % 3 = 0 as shared,
        substr(md5((i + {seed})::text), 1, 20) as note, [(i % 7)::int, (i % 11)::int, (i % 13)::int] as stops from range({rows}) t(i)) to '{data}/trips.parquet'""")
    duckdb.sql(
        f"copy (select * exclude stops from '{data}/trips.parquet' limit {rows // 2}) to '{data}/trips.csv'"
    )
    duckdb.sql(
        f"copy (select id, fare * 0.1 as tax, zone as billed from '{data}/trips.parquet' order by hash(id)) to '{data}/bills.parquet'"
    )
    duckdb.sql(
        f"copy (select 'zone-' || i as zone, 'borough-' || i % 6 as borough from range(260) t(i)) to '{data}/zones.parquet'"
    )
    duckdb.sql(f"copy (from '{data}/trips.parquet' limit {rows // 4}) to '{data}/some.parquet'")

    with open(text, encoding="utf-8", errors="ignore") as file:
        prose = file.read(60_000_000)
    starts = random.integers(0, len(prose) - 4000, rows // 40)
    texts = [
        prose[start : start + size]
        for start, size in zip(starts, random.integers(200, 4000, len(starts)))
    ]
    docs = pa.table(
        {
            "id": range(len(texts)),
            "url": [f"https://example.org/{start}" for start in starts],
            "text": texts,
        }
    )
    chats = pa.table(
        {
            "id": range(len(texts)),
            "messages": [
                [
                    {"role": role, "content": text[turn * 200 : turn * 200 + 200]}
                    for turn, role in enumerate(["user", "assistant"] * 3)
                ]
                for text in texts
            ],
        }
    )
    pq.write_table(docs, f"{data}/docs.parquet", row_group_size=10_000)
    pq.write_table(chats, f"{data}/chats.parquet", row_group_size=10_000)
    duckdb.sql(
        f"copy docs to '{data}/docs.jsonl' (format json); copy chats to '{data}/chats.jsonl' (format json)"
    )

    count = rows // 40
    vectors = pa.FixedSizeListArray.from_arrays(
        pa.array(random.random(count * 384, dtype=np.float32)), 384
    )
    pq.write_table(
        pa.table({"id": range(count), "vector": vectors}),
        f"{data}/vectors.parquet",
        row_group_size=10_000,
    )
    count = max(rows // 2000, 1)
    pq.write_table(
        pa.table({"id": range(count), "blob": [random.bytes(150_000) for _ in range(count)]}),
        f"{data}/blobs.parquet",
        row_group_size=200,
    )


def gristmill_jobs(path: Locate, data: str) -> Jobs:
    import gristmill as gm

    def read(name: str) -> Any:
        return gm.read_parquet(path(f"{name}.parquet"))

    def by_arrow(batch: Any) -> Any:
        import pyarrow.compute as pc

        return batch.append_column("label", pc.utf8_upper(batch["note"]))

    def norms(batch: Any) -> Any:
        import numpy as np

        return np.linalg.norm(batch["vector"], axis=1)

    def frame() -> Any:
        import pandas as pd

        return gm.from_list(pd.read_parquet(f"{data}/some.parquet"))

    trips = read("trips")
    some = read("some")
    totals = dict(n="count", mean=("fare", "mean"), most=("tip", "max"))
    gm.from_list([1]).count()
    return {
        "copy": lambda: trips,
        "filter": lambda: trips.filter(lambda row: row["fare"] > 450),
        "column": lambda: trips.with_column("label", lambda row: label(row["note"])),
        "column-class": lambda: some.with_column("label", Model),
        "whole-rows": lambda: some.map(lambda row: {**row, "label": label(row["note"])}),
        "batches-arrow": lambda: trips.map_batches(by_arrow, format="pyarrow"),
        "batches-pandas": lambda: trips.with_column(
            "share", lambda frame: frame["tip"] / (frame["fare"] + 1), format="pandas"
        ),
        "batches-vectors": lambda: read("vectors").with_column("norm", norms, format="numpy"),
        "groups-pandas": lambda: trips.group_by("zone").map_groups(
            lambda frame: frame.nlargest(3, "fare")[["zone", "fare"]], format="pandas"
        ),
        "docs-filter": lambda: gm.read_json(path("docs.jsonl")).filter(
            lambda doc: is_long(doc["text"])
        ),
        "docs-pieces": lambda: (
            read("docs").with_column("text", lambda doc: pieces(doc["text"])).explode("text")
        ),
        "chats": lambda: gm.read_json(path("chats.jsonl")).with_column(
            "size", lambda chat: last_turn(chat["messages"])
        ),
        "blobs": lambda: read("blobs").with_column("sum", lambda row: checksum(row["blob"])),
        "sort-number": lambda: trips.sort_by("fare"),
        "sort-text": lambda: trips.sort_by("note"),
        "shuffle": lambda: trips.shuffle(seed=1),
        "join-small": lambda: trips.join(read("zones"), on="zone"),
        "join-large": lambda: trips.join(read("bills"), on="id"),
        "join-anti": lambda: trips.join(some, on="id", how="anti"),
        "totals-few": lambda: trips.group_by("zone").agg(**totals),
        "totals-many": lambda: trips.group_by("rider").agg(**totals),
        "count-distinct": lambda: trips.group_by("zone").agg(riders=("rider", "count_distinct")),
        "distinct-docs": lambda: read("docs").distinct("text"),
        "explode": lambda: trips.explode("stops"),
        "cast": lambda: trips.cast({"seats": float, "rider": str}),
        "row-index": lambda: trips.with_row_index("number"),
        "sample": lambda: trips.sample(0.1, seed=1),
        "csv-infer": lambda: gm.read_csv(path("trips.csv"), types="infer"),
        "write-csv": lambda: lambda out: trips.drop("stops").write_csv(out),
        "write-json": lambda: lambda out: some.write_json(out),
        "from-pandas": frame,
        "to-arrow": lambda: trips.to_arrow().num_rows,
        "collect": lambda: len(some.collect()),
        "iter-batches": lambda: sum(
            len(batch["id"]) for batch in read("vectors").iter_batches(256, format="numpy")
        ),
    }


def daft_jobs(path: Locate, data: str) -> Jobs:
    import daft
    from daft import DataType, col

    def read(name: str) -> Any:
        return daft.read_parquet(path(f"{name}.parquet"))

    def batched(function: Callable[..., Any], dtype: Any) -> Any:
        return daft.func.batch(return_dtype=dtype)(function)

    def each(function: Callable[[Any], Any], dtype: Any) -> Any:
        return daft.func(return_dtype=dtype, use_process=True)(function)

    class Labeller:
        def __call__(self, text: str) -> str:
            return label(text)

    def by_arrow(notes: Any) -> Any:
        import pyarrow.compute as pc

        return pc.utf8_upper(notes.to_arrow())

    def by_pandas(tips: Any, fares: Any) -> Any:
        return (tips.to_arrow().to_pandas() / (fares.to_arrow().to_pandas() + 1)).to_numpy()

    def norms(vectors: Any) -> Any:
        import numpy as np

        return np.linalg.norm(vectors.to_arrow().flatten().to_numpy().reshape(-1, 384), axis=1)

    def largest(fares: Any) -> Any:
        return fares.to_arrow().to_pandas().nlargest(3).to_numpy()

    def frame() -> Any:
        import pandas as pd

        return daft.from_pandas(pd.read_parquet(path("some.parquet")))

    def vectors() -> int:
        batches = read("vectors").into_batches(256).to_arrow_iter()
        return sum(len(batch["vector"].flatten().to_numpy().reshape(-1, 384)) for batch in batches)

    totals = [
        col("id").count().alias("n"),
        col("fare").mean().alias("mean"),
        col("tip").max().alias("most"),
    ]
    text = DataType.string()
    labeller = daft.cls(max_concurrency=2)(Labeller)
    daft.from_pydict({"a": [1]}).collect()
    return {
        "copy": lambda: read("trips"),
        "filter": lambda: read("trips").where(
            each(lambda fare: fare > 450, DataType.bool())(col("fare"))
        ),
        "column": lambda: read("trips").with_column("label", each(label, text)(col("note"))),
        "column-class": lambda: read("some").with_column("label", labeller()(col("note"))),
        "whole-rows": lambda: read("some").with_column("label", each(label, text)(col("note"))),
        "batches-arrow": lambda: read("trips").with_column(
            "label", batched(by_arrow, text)(col("note"))
        ),
        "batches-pandas": lambda: read("trips").with_column(
            "share", batched(by_pandas, DataType.float64())(col("tip"), col("fare"))
        ),
        "batches-vectors": lambda: read("vectors").with_column(
            "norm", batched(norms, DataType.float32())(col("vector"))
        ),
        "groups-pandas": lambda: (
            read("trips")
            .groupby("zone")
            .map_groups(batched(largest, DataType.float64())(col("fare")))
        ),
        "docs-filter": lambda: daft.read_json(path("docs.jsonl")).where(
            each(is_long, DataType.bool())(col("text"))
        ),
        "docs-pieces": lambda: (
            read("docs")
            .with_column("text", each(pieces, DataType.list(text))(col("text")))
            .explode("text")
        ),
        "chats": lambda: daft.read_json(path("chats.jsonl")).with_column(
            "size", each(last_turn, DataType.int64())(col("messages"))
        ),
        "blobs": lambda: read("blobs").with_column(
            "sum", each(checksum, DataType.int64())(col("blob"))
        ),
        "sort-number": lambda: read("trips").sort("fare"),
        "sort-text": lambda: read("trips").sort("note"),
        "shuffle": lambda: read("trips").shuffle(seed=1),
        "join-small": lambda: read("trips").join(read("zones"), on="zone"),
        "join-large": lambda: read("trips").join(read("bills"), on="id"),
        "join-anti": lambda: read("trips").join(read("some"), on="id", how="anti"),
        "totals-few": lambda: read("trips").groupby("zone").agg(*totals),
        "totals-many": lambda: read("trips").groupby("rider").agg(*totals),
        "count-distinct": lambda: read("trips").groupby("zone").agg(col("rider").count_distinct()),
        "distinct-docs": lambda: read("docs").distinct("text"),
        "explode": lambda: read("trips").explode("stops"),
        "cast": lambda: read("trips").with_columns(
            {"seats": col("seats").cast(DataType.float64()), "rider": col("rider").cast(text)}
        ),
        "row-index": lambda: read("trips").with_column(
            "number", daft.functions.monotonically_increasing_id()
        ),
        "sample": lambda: read("trips").sample(0.1, seed=1),
        "csv-infer": lambda: daft.read_csv(path("trips.csv")),
        "write-csv": lambda: lambda out: read("trips").exclude("stops").write_csv(out),
        "write-json": lambda: lambda out: read("some").write_json(out),
        "from-pandas": frame,
        "to-arrow": lambda: read("trips").to_arrow().num_rows,
        "collect": lambda: len(read("some").to_pylist()),
        "iter-batches": vectors,
    }


def polars_jobs(path: Locate, data: str) -> Jobs:
    import polars as pl
    from polars import col

    def read(name: str) -> Any:
        return pl.scan_parquet(path(f"{name}.parquet"))

    def by_arrow(notes: Any) -> Any:
        import pyarrow.compute as pc

        return pl.Series(pc.utf8_upper(notes.to_arrow()))

    def by_pandas(pair: Any) -> Any:
        frame = pair.struct.unnest().to_pandas()
        return pl.Series(frame["tip"] / (frame["fare"] + 1))

    def norms(vectors: Any) -> Any:
        import numpy as np

        return pl.Series(np.linalg.norm(vectors.to_numpy(), axis=1))

    def frame() -> Any:
        import pandas as pd

        return pl.from_pandas(pd.read_parquet(path("some.parquet"))).lazy()

    totals = dict(n=pl.len(), mean=col("fare").mean(), most=col("tip").max())
    pl.LazyFrame({"a": [1]}).collect()
    return {
        "copy": lambda: read("trips"),
        "filter": lambda: read("trips").filter(
            col("fare").map_elements(lambda fare: fare > 450, pl.Boolean)
        ),
        "column": lambda: read("trips").with_columns(
            label=col("note").map_elements(label, pl.String)
        ),
        "column-class": lambda: read("some").with_columns(
            label=col("note").map_elements(label, pl.String)
        ),
        "whole-rows": lambda: read("some").with_columns(
            label=pl.struct(pl.all()).map_elements(lambda row: label(row["note"]), pl.String)
        ),
        "batches-arrow": lambda: read("trips").with_columns(
            label=col("note").map_batches(by_arrow, pl.String, is_elementwise=True)
        ),
        "batches-pandas": lambda: read("trips").with_columns(
            share=pl.struct("tip", "fare").map_batches(by_pandas, pl.Float64, is_elementwise=True)
        ),
        "batches-vectors": lambda: read("vectors").with_columns(
            norm=col("vector").map_batches(norms, pl.Float32, is_elementwise=True)
        ),
        "groups-pandas": lambda: (
            read("trips")
            .select("zone", "fare")
            .group_by("zone")
            .map_groups(
                lambda frame: pl.from_pandas(frame.to_pandas().nlargest(3, "fare")),
                {"zone": pl.String, "fare": pl.Float64},
            )
        ),
        "docs-filter": lambda: pl.scan_ndjson(path("docs.jsonl")).filter(
            col("text").map_elements(is_long, pl.Boolean)
        ),
        "docs-pieces": lambda: (
            read("docs")
            .with_columns(col("text").map_elements(pieces, pl.List(pl.String)))
            .explode("text")
        ),
        "chats": lambda: pl.scan_ndjson(path("chats.jsonl")).with_columns(
            size=col("messages").map_elements(last_turn, pl.Int64)
        ),
        "blobs": lambda: read("blobs").with_columns(
            sum=col("blob").map_elements(checksum, pl.Int64)
        ),
        "sort-number": lambda: read("trips").sort("fare"),
        "sort-text": lambda: read("trips").sort("note"),
        "shuffle": lambda: read("trips").collect().sample(fraction=1, shuffle=True, seed=1).lazy(),
        "join-small": lambda: read("trips").join(read("zones"), on="zone"),
        "join-large": lambda: read("trips").join(read("bills"), on="id"),
        "join-anti": lambda: read("trips").join(read("some"), on="id", how="anti"),
        "totals-few": lambda: read("trips").group_by("zone").agg(**totals),
        "totals-many": lambda: read("trips").group_by("rider").agg(**totals),
        "count-distinct": lambda: read("trips").group_by("zone").agg(col("rider").n_unique()),
        "distinct-docs": lambda: read("docs").unique("text"),
        "explode": lambda: read("trips").explode("stops"),
        "cast": lambda: read("trips").cast({"seats": pl.Float64, "rider": pl.String}),
        "row-index": lambda: read("trips").with_row_index("number"),
        "sample": lambda: read("trips").collect().sample(fraction=0.1, seed=1).lazy(),
        "csv-infer": lambda: pl.scan_csv(path("trips.csv"), try_parse_dates=True),
        "write-csv": lambda: lambda out: read("trips").drop("stops").sink_csv(out),
        "write-json": lambda: lambda out: read("some").sink_ndjson(out),
        "from-pandas": frame,
        "to-arrow": lambda: read("trips").collect().to_arrow().num_rows,
        "collect": lambda: len(read("some").collect().to_dicts()),
        "iter-batches": lambda: sum(
            len(batch["vector"].to_numpy()) for batch in read("vectors").collect().iter_slices(256)
        ),
    }


def duckdb_jobs(path: Locate, data: str) -> Jobs:
    """Only the jobs without a function of Python."""
    import duckdb

    def query(text: str) -> Callable[[], Any]:
        return lambda: duckdb.sql(
            text.format(
                **{
                    name: repr(path(f"{name}.parquet"))
                    for name in ("trips", "some", "bills", "zones", "docs")
                }
            )
        )

    duckdb.sql("select 1").fetchall()
    return {
        "copy": query("from {trips}"),
        "sort-number": query("from {trips} order by fare"),
        "sort-text": query("from {trips} order by note"),
        "shuffle": query("from {trips} order by random()"),
        "join-small": query("from {trips} join {zones} using (zone)"),
        "join-large": query("from {trips} join {bills} using (id)"),
        "join-anti": query("from {trips} anti join {some} using (id)"),
        "totals-few": query(
            "select zone, count(*), avg(fare), max(tip) from {trips} group by zone"
        ),
        "totals-many": query(
            "select rider, count(*), avg(fare), max(tip) from {trips} group by rider"
        ),
        "count-distinct": query("select zone, count(distinct rider) from {trips} group by zone"),
        "distinct-docs": query("select distinct on (text) * from {docs}"),
        "explode": query("select * replace (unnest(stops) as stops) from {trips}"),
        "cast": query(
            "select * replace (seats::double as seats, rider::text as rider) from {trips}"
        ),
        "row-index": query("select row_number() over () as number, * from {trips}"),
        "sample": query("from {trips} using sample 10 percent (bernoulli, 1)"),
        "csv-infer": lambda: duckdb.read_csv(path("trips.csv")),
        "write-csv": lambda: (
            lambda out: query("select * exclude stops from {trips}")().write_csv(out)
        ),
    }


TOOLS = {
    "gristmill": gristmill_jobs,
    "daft": daft_jobs,
    "polars": polars_jobs,
    "duckdb": duckdb_jobs,
}


def write(result: Any, out: str) -> bool:
    """Writes the result of a job. Returns whether it is Parquet."""
    if hasattr(result, "sink_parquet"):
        result.sink_parquet(out, compression="snappy")
    elif hasattr(result, "write_parquet"):
        result.write_parquet(out)
    else:
        result(out)
        return False
    return True


def run(tool: str, data: str, name: str, folder: str) -> None:
    if tool == "cluster":
        import gristmill as gm

        gm.connect(python=sys.executable)
        out = f"{os.path.basename(folder)}/out"
        jobs = gristmill_jobs(lambda file: file, data)
    else:
        out = f"{folder}/out"
        jobs = TOOLS[tool](lambda file: f"{data}/{file}", data)
    if name not in jobs:
        return

    start = time.perf_counter()
    result = jobs[name]()
    is_parquet = not isinstance(result, int) and write(result, out)
    end = time.perf_counter()

    rows = result if isinstance(result, int) else "-"
    if is_parquet:
        import pyarrow.dataset

        rows = pyarrow.dataset.dataset(f"{folder}/out", format="parquet").count_rows()
    print(tool, name, f"{end - start:.3f}", f"{end - BEGAN:.3f}", rows)


def main(command: str, *arguments: str) -> None:
    if command == "make":
        data, text, *numbers = arguments
        make(data, text, *map(int, numbers))
    elif command == "list":
        print(*gristmill_jobs(lambda file: file, "."))
    else:
        data, name = arguments
        data = os.path.abspath(data)
        with tempfile.TemporaryDirectory(dir=data, prefix="out-") as folder:
            run(command, data, name, folder)


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    main(*sys.argv[1:])
