"""The examples that reach other systems, with real ones: PostgreSQL, Delta Lake in MinIO, and PyTorch."""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Iterator

import gristmill as gm
import pyarrow as pa
import pyarrow.fs
import pytest
from conftest import PROGRAM, PYTHON, serving, wait_until
from servers import free_port, minio, needs_minio, needs_postgres, postgres
from test_examples import EXAMPLES, example, write_crawl, write_json

pytestmark = pytest.mark.one_version
needs_torch = pytest.mark.skipif("GRISTMILL_TORCH" not in os.environ, reason="only .ci/run --full installs PyTorch")
ORDERS = [{"id": 300 * n, "item": f"it's\t{n}"} for n in range(1000)]


@pytest.fixture
def database(tmp_path: Path) -> Iterator[dict[str, Any]]:
    """The names of the example, for a database with its empty table."""
    with postgres(tmp_path / "database") as url:
        names = example("postgres.py", url, module="orders")
        names["sql"]("create table orders (id bigint, item text)")
        yield names
        assert names["sql"]("select tablename from pg_tables where schemaname = 'public'") == [("orders",)]


@needs_postgres
def test_a_database_gets_all_rows_or_none(database: dict[str, Any]) -> None:
    with pytest.raises(KeyError):
        gm.from_list([*ORDERS, {}]).write_to(database["Orders"](), size=10)
    write_json("in", list(ORDERS))
    example("postgres.py", database["URL"], "in", "out")
    assert gm.read_parquet("out").collect() == ORDERS


@pytest.mark.slow
@needs_postgres
def test_a_database_has_each_row_once_after_a_lost_worker_a_backup_and_a_crash(
    database: dict[str, Any], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    sql = database["sql"]

    class Troubled(database["Orders"]):
        """Its attempts stage a batch first. The first six then fill all slots until a worker is lost. One crashes, and one stalls."""

        def write(self, batches: Iterator[Any]) -> Any:
            return super().write(self.troubled(batches))

        def troubled(self, batches: Iterator[Any]) -> Iterator[Any]:
            yield next(batches)
            turn = sql("select nextval('turns')")[0][0]
            while turn == 101 or not sql("select is_called from losses")[0][0]:
                time.sleep(0.2)
            yield from batches
            if turn == 7:
                os._exit(1)

        def commit(self, receipts: list[Any]) -> int:
            lost = sql(f"select count(distinct attempt) from {self.staging}")[0][0] - len(receipts)
            super().commit(receipts)
            return lost

    def kill(worker: subprocess.Popen[bytes]) -> None:
        try:
            wait_until(lambda: sql("select last_value from turns")[0][0] >= 6)
            worker.kill()
        finally:
            sql("select nextval('losses')")

    monkeypatch.setenv("GRISTMILL_TIMES", "election=300,lease=8000")
    sql("create sequence turns; create sequence losses")
    Path("secret").touch(0o600)
    Path("secret").write_text(os.urandom(32).hex())
    flags = ["--store=files", "--node-secret=secret", "--slots=2"]
    variables = {**os.environ, "PATH": os.pathsep.join([os.path.dirname(sys.executable), os.environ["PATH"]])}
    with serving(tmp_path, "troubled", *flags) as (_, address), contextlib.ExitStack() as stack:
        for name in ("w1", "w2"):
            words = [PROGRAM, "worker", f"--data={name}", f"--name={name}", f"--masters={address}", "--processes=network", *flags]
            stack.callback((worker := stack.enter_context(subprocess.Popen(words, env=variables))).kill)
        killed = stack.enter_context(ThreadPoolExecutor()).submit(kill, worker)
        with gm.connect("troubled", python=PYTHON, network=True):
            assert gm.from_list(ORDERS[:900], parts=9).write_to(Troubled(), size=50) >= 3
            # In the first job, tasks take so long that a backup would come late.
            sql("select setval('turns', 100)")
            assert gm.from_list(ORDERS[900:], parts=9).write_to(Troubled()) >= 1
        killed.result()
    assert sql("select * from orders order by id") == [tuple(row.values()) for row in ORDERS]


@pytest.mark.slow
@needs_minio
def test_delta_lake_and_open_files_in_a_bucket(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    from deltalake import DeltaTable, write_deltalake

    with minio(tmp_path / "minio", ["lake"]) as variables:
        for name, value in {**variables, "AWS_REGION": "us-east-1"}.items():
            monkeypatch.setenv(name, value)
        write_deltalake("s3://lake/orders", gm.from_list(ORDERS[:1]))
        write_json("in", list(ORDERS[1:]))
        example("delta_append.py", "in", "s3://lake/orders")
        table = DeltaTable("s3://lake/orders")
        assert table.version() == 1 and gm.read_dataset(table.to_pyarrow_dataset()).sort_by("id").collect() == ORDERS

        pages = write_crawl(Path("crawl"))
        pa.fs.copy_files("crawl", "s3://lake/crawl")
        example("crawl.py", "s3://lake/crawl", "pages")
        assert gm.read_parquet("pages").collect() == pages
        with serving(tmp_path, "lake", "--store=s3://lake"), gm.connect("lake", python=PYTHON, network=True, env=variables):
            pa.fs.copy_files("crawl", "s3://lake/ann/crawl")
            example("crawl.py", "ann/crawl", "ann/pages")
            assert gm.read_parquet("ann/pages").collect() == pages
            assert gm.read_dataset(table.to_pyarrow_dataset()).sort_by("id").collect() == ORDERS


def in_two_ranks(*arguments: object) -> str:
    flags = ["--nproc-per-node=2", "--master-addr=127.0.0.1", f"--master-port={free_port()}"]
    words = [os.environ["GRISTMILL_TORCH"], "-m", "torch.distributed.run", *flags, *map(str, arguments)]
    return subprocess.check_output(words, text=True, env={**os.environ, "GLOO_SOCKET_IFNAME": "lo"})


@needs_torch
def test_training() -> None:
    gm.from_list({"x": n / 4000, "y": 3 * n / 4000 + 1} for n in range(4000)).write_parquet("in")
    assert in_two_ranks(EXAMPLES / "train.py", "in").count("y = 3.0 x + 1.0") == 2


@needs_torch
@pytest.mark.parametrize("start", ["fork", "spawn"])
def test_two_ranks_with_two_workers_get_each_row_once_in_each_epoch(start: str) -> None:
    Path("epochs.py").write_text(f"""
import collections, json, os, pathlib
import gristmill as gm
from torch.utils.data import DataLoader, DistributedSampler
Row = collections.namedtuple("Row", "n")
if __name__ == "__main__":
    rows = gm.from_list(range(1000)).map(Row).to_sequence()
    sampler = DistributedSampler(rows, 2, int(os.environ["RANK"]))
    loader = DataLoader(rows, 32, sampler=sampler, num_workers=2, multiprocessing_context="{start}", persistent_workers=True)
    epochs = [sampler.set_epoch(epoch) or [n for batch in loader for n in batch.n.tolist()] for epoch in range(2)]
    pathlib.Path(os.environ["RANK"]).write_text(json.dumps(epochs))
""")
    in_two_ranks("epochs.py")
    first, second = (own + other for own, other in zip(*(json.loads(Path(rank).read_text()) for rank in "01")))
    assert first != second and sorted(first) == sorted(second) == list(range(1000))
