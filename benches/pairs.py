#!/usr/bin/env python3
"""Times whole processes of Gristmill and of its peers in turn, and prints the medians as rows of a table.

The cases and their inputs are described in README.md. They run in the folder of the inputs, which needs room for their outputs.
"""

import argparse
import hashlib
import math
import os
import shlex
import shutil
import signal
import statistics
import subprocess
import sys
import sysconfig
import time
from contextlib import AbstractContextManager
from pathlib import Path
from threading import Timer
from typing import NamedTuple

from clusters import Servers, bucket, fleet, one_node

OUT = "out"
SORT = "run sort --key 1-10 --input-format fixed:100"
AWK = "streaming -mapper \"awk '{print NF}'\" -reducer cat"
# Reads each line as one cell.
DUCKDB = """import duckdb, sys
lines = f"read_csv('{sys.argv[2]}', columns={{line: 'varchar'}}, header=false, delim=chr(1), quote='', escape='', auto_detect=false, strict_mode=false, ignore_errors=true)"
duckdb.sql("set threads = 2")
duckdb.sql(f"copy ({sys.argv[1].format(lines)}) to 'out' (format csv, header false, quote '', escape '', delimiter '\\x01')")
"""
DUCKDB_JOIN = """import duckdb, sys
left, right = (f"read_csv('{name}', columns={{key: 'varchar', rest: 'varchar'}}, header=false, delim=chr(9), quote='', auto_detect=false)" for name in sys.argv[1:])
duckdb.sql("set threads = 2")
duckdb.sql(f"copy (select key, l.rest, r.rest from {left} as l join {right} as r using (key)) to 'out' (format csv, header false, delimiter '\t')")
"""
HERE = Path(__file__).resolve().parent
# Cases whose commands must write the same lines.
COMPARED: tuple[str, ...] = (
    "mrjob",
    "join-small",
    "typed-wordcount",
    *(f"python-{job}" for job in "sum sumcsv sumarrow sessions join wc gzip checkpoint".split()),
)
COMPARED += tuple(f"dataset-{job}" for job in "sum sumcsv sessions join wc rank sum-spark kmeans".split())
# Cases whose commands must write the same parts.
SAME_PARTS = ("cluster-sort", "cluster-distinct", "fleet")


class Run(NamedTuple):
    seconds: float
    processor_seconds: float
    peak_mib: float
    was_stopped: bool
    leader_processor_seconds: float
    leader_peak_mib: float
    requests: int
    fetched_mb: float


def duckdb(query: str, file: str) -> str:
    return shlex.join([sys.executable, "-c", DUCKDB, query, file])


def spark(script: str, file: str) -> str:
    options = "--master local[2] --driver-memory 12g --conf spark.serializer=org.apache.spark.serializer.KryoSerializer"
    options += f" --conf spark.ui.enabled=false --conf spark.driver.host=127.0.0.1 --conf spark.local.dir={OUT}.0"
    return f"env INPUT={file} SPARK_LOCAL_IP=127.0.0.1 spark-shell {options} -I {shlex.quote(str(HERE / 'steps' / script))}"


def cases(gristmill: str, by_hand: str) -> dict[str, dict[str, str]]:
    """The commands of each case by their names. The first is measured, and the others are its peers."""

    def ours(arguments: str) -> str:
        return f"{gristmill} {arguments} -o {OUT}"

    def gnu_sort(memory: str) -> str:
        return f"env LC_ALL=C sort --parallel=2 -S {memory} sort10.dat -o {OUT}"

    def pagerank(file: str) -> dict[str, str]:
        return {"run": ours(f"run pagerank {file}"), "by hand": f"{by_hand} {file} 20 {OUT}"}

    def beside(program: str) -> str:
        return shlex.quote(str(Path("".join(shlex.split(gristmill))).parent / program))

    def typed_pagerank(file: str) -> dict[str, str]:
        return {"Dataset": f"{beside('datasets')} pagerank {file} {OUT}", "chain": f"{beside('chains')} run pagerank {file} -o {OUT}"}

    def join(left: str, right: str, flags: str = "") -> dict[str, str]:
        other = shlex.join([sys.executable, "-c", DUCKDB_JOIN, left, right])
        return {"run": ours(f"run join --input left={left} --input right={right} {flags}"), "DuckDB": other}

    def python_job(job: str, inputs: str, command: str = "run") -> str:
        # Only one job needs packages. With the peers in it, this environment is too large for `submit` to upload.
        interpreter = python if job == "sumarrow" else "python3"
        return ours(f"{command} python {everyday}/jobs/{job}.py --python {interpreter} {inputs}")

    def with_limit(job: str, inputs: str) -> dict[str, str]:
        return {"run": python_job(job, inputs), "limit": f"{python} {everyday}/limit.py {job} {OUT}"}

    def with_peer(name: str, job: str, inputs: str) -> dict[str, str]:
        return {"run": python_job(job, inputs), name: peer(f"{name}_{job}")}

    def dataset(job: str) -> str:
        return f"env GRISTMILL_PROGRAM={gristmill} {python} {everyday}/datasets.py {job} {OUT}"

    def peer(name: str) -> str:
        return f"env SPARK_LOCAL_IP=127.0.0.1 {python} {everyday}/peers.py {name} {OUT}"

    def submitted(job: str) -> dict[str, str]:
        return {"submit": ours(job.replace("run", "submit", 1)), "run --sync": ours(f"{job} --sync")}

    submit_sort = SORT.replace("run", "submit", 1)
    to_bucket = f"-o s3://bench/{OUT}"
    everyday = shlex.quote(str(HERE / "everyday"))
    events, both = "--input-format json events.jsonl", "--input users=users.csv --input events=events.jsonl"
    of_jobs = {"sum": events, "sumcsv": "--input-format csv events.csv", "sessions": events, "join": both}
    of_jobs.update(wc="prose120.txt", rank="links.tsv")
    python, code, scripts = (shlex.quote(str(path)) for path in (sys.executable, HERE / "usercode", HERE.parent / "examples/streaming"))
    pipeline = f"{scripts}/map.py < prose120.txt | LC_ALL=C sort | {scripts}/reduce.py > {OUT}"
    words = shlex.quote(f"{sysconfig.get_path('purelib')}/mrjob/examples/mr_word_freq_count.py")
    return {
        "wordcount": {"run": ours("run wordcount code.txt"), "by hand": f"{by_hand} wordcount code.txt {OUT}"},
        "sort": {"run": ours(f"{SORT} sort.dat"), "by hand": f"{by_hand} sort sort.dat {OUT}"},
        "grep": {"run": ours(r"run grep 'spin_(un)?lock_irq(save|restore)?\(' code.txt"), "by hand": f"{by_hand} grep code.txt {OUT}"},
        "index": {"run": ours("run index --ids --inputs-from files.lst"), "by hand": f"{by_hand} index files.lst . {OUT}"},
        "threads": {"two": ours("run wordcount code.txt --threads 2"), "one": ours("run wordcount code.txt --threads 1")},
        "spilled": {"256 MiB": ours(f"{SORT} sort.dat --memory 256MiB"), "in memory": ours(f"{SORT} sort.dat")},
        "distinct": {
            "run": ours("run distinct code.txt"),
            "DuckDB, ordered": duckdb("select distinct line from {} order by line", "code.txt"),
            "DuckDB, unordered": duckdb("select distinct line from {}", "code.txt"),
        },
        "gzip": {"run": ours("run wordcount prose.txt.gz"), "igzip": "igzip -dc prose.txt.gz"},
        "small": {"300 files": ours(f"run {AWK} small300"), "one file": ours(f"run {AWK} joined300")},
        "small-combined": {"300 files": ours(f"run {AWK} --combine-files small300"), "one file": ours(f"run {AWK} joined300")},
        "python-counter": {
            "run": ours(f"run python {code}/counter.py prose120.txt"),
            "multiprocessing": f"{python} {code}/multiprocessing_count.py prose120.txt {OUT} 2",
        },
        "python-sum": with_limit("sum", events),
        "python-sessions": with_limit("sessions", events),
        "python-join": with_limit("join", both),
        "python-wc": with_limit("wc", "prose120.txt"),
        "python-sumcsv": with_peer("plain", "sumcsv", "--input-format csv events.csv"),
        "python-sumarrow": with_peer("duckdb", "sumarrow", "--columns user,status,amount events.parquet"),
        "python-gzip": {"gzip": python_job("sum", f"{events}.gz"), "plain": python_job("sum", events)},
        "python-sum-spark": with_peer("spark", "sum", events),
        "python-join-spark": with_peer("spark", "join", both),
        "python-rank-spark": with_peer("spark", "rank", "links.tsv"),
        "python-checkpoint": {"checkpoint": python_job("join", f"{both} --checkpoint {OUT}.0"), "without": python_job("join", both)},
        "python-growth": {
            name: python_job("sum", f"--input-format json {name} --memory 512MiB") for name in ("events.jsonl", "events10.jsonl")
        },
        **{f"dataset-{job}": {"Dataset": dataset(job), "job file": python_job(job, inputs)} for job, inputs in of_jobs.items()},
        "dataset-sum-spark": {"Dataset": dataset("sum"), "spark": peer("spark_sum")},
        "dataset-kmeans": {"Dataset": dataset("kmeans"), "spark": peer("spark_kmeans"), "dask": peer("dask_kmeans")},
        "cluster-python": {"submit": python_job("sum", events, "submit"), "run": python_job("sum", events)},
        "cluster-kmeans": {"gm.connect": f"{dataset('kmeans')} connect", "gm.local": dataset("kmeans")},
        "streaming": {
            "run": ours(f"run streaming -mapper {scripts}/map.py -reducer {scripts}/reduce.py -numReduceTasks 2 prose120.txt"),
            "pipeline": shlex.join(["sh", "-c", pipeline]),
        },
        "wasm": {"run wasm": ours("run wasm wordcount.wasm prose.txt"), "built in": ours("run wordcount prose.txt")},
        "cluster": {"submit": ours("submit wordcount code.txt"), "run": ours("run wordcount code.txt")},
        "cluster-sort": submitted(f"{SORT} sort.dat"),
        "cluster-distinct": submitted("run distinct code.txt"),
        "cluster-segments": {
            "954 maps, 500 reducers": ours(f"{submit_sort} sort.dat --map-task-size 1MiB --reducers 500"),
            "default": ours(f"{submit_sort} sort.dat"),
        },
        "fleet": {
            "submit": ours(f"{submit_sort} sort5.dat --map-task-size 1MiB --reducers 1000"),
            "run --sync": ours(f"{SORT} sort5.dat --reducers 1000 --sync"),
        },
        "bucket-sort": {
            "run": f"{gristmill} {SORT} s3://bench/sort.dat {to_bucket}",
            "rclone": shlex.join(["sh", "-c", f"rclone copyto :s3:bench/sort.dat {OUT} && rclone copyto {OUT} :s3:bench/{OUT}/all"]),
        },
        "bucket-lines": {"run": ours("run sort s3://bench/prose120.txt --reducers 4")},
        "bucket-publish": {"run": f"{gristmill} run wordcount joined10000 --reducers 100 {to_bucket}"},
        "bucket-workers": {job: ours(f"submit {job} prose120.txt --map-task-size 8MiB --reducers 4") for job in ("wordcount", "sort")},
        "cluster-empty": {"submit": ours("submit wordcount empty")},
        "cluster-small": {"submit": ours(f"submit {AWK} small10000/")},
        "mrjob": {
            "run mrjob": ours(f"run mrjob --python {python} {words} prose.txt"),
            "mrjob -r local": f"{python} {words} -r local --no-conf --no-bootstrap-mrjob prose.txt -o {OUT}",
        },
        "growth-wordcount": {size: ours(f"run wordcount code{size}.txt") for size in ("1", "3", "10")},
        "growth-sort": {size: ours(f"{SORT} sort{size}.dat") for size in ("1", "3", "10")},
        "sort-10": {
            "run": ours(f"{SORT} sort10.dat"),
            "GNU sort": gnu_sort("50%"),
            "DuckDB": duckdb("select line from {} order by line", "sort10.dat"),
        },
        "sort-10-spilled": {"run": ours(f"{SORT} sort10.dat --memory 1GiB"), "GNU sort": gnu_sort("1G")},
        # For the program of examples/chains, and steps/pagerank.rs as the hand-written one.
        "pagerank-includes": pagerank("includes.txt"),
        "pagerank-includes-spark": {"run": ours("run pagerank includes.txt"), "Spark": spark("pagerank.scala", "includes.txt")},
        "pagerank-made": pagerank("edges.txt"),
        "pagerank-made-spark": {**pagerank("edges.txt"), "Spark": spark("pagerank.scala", "edges.txt")},
        # For the programs of examples/datasets and examples/chains, beside this one.
        "typed-wordcount": {"Dataset": f"{beside('datasets')} words code.txt {OUT}", "App": ours("run wordcount code.txt")},
        "typed-pagerank-includes": typed_pagerank("includes.txt"),
        "typed-pagerank-made": typed_pagerank("edges.txt"),
        "weights": {"run": ours("run weights --inputs-from files.lst"), "Spark": spark("weights.scala", "files.lst")},
        "join": join("users.tsv", "orders.tsv"),
        "join-small": join("few-users.tsv", "orders.tsv"),
        "join-skewed": join("users.tsv", "skewed.tsv", "--memory 256MiB"),
    }


def make_small_inputs() -> None:
    Path("empty").touch()
    for count in (300, 10_000):
        lines = [f"key{n % 17}\tline {n}\n" for n in range(count)]
        Path(f"joined{count}").write_text("".join(lines))
        Path(f"small{count}").mkdir(exist_ok=True)
        for n, line in enumerate(lines):
            Path(f"small{count}/{n:05}").write_text(line)


def remove_outputs() -> None:
    for path in [*Path().glob(OUT), *Path().glob(f"{OUT}.[0-9]")]:
        shutil.rmtree(path) if path.is_dir() else path.unlink()
    os.sync()


def warm(words: list[str]) -> None:
    """Reads the files among `words` into the page cache."""
    words = [word.rpartition("=")[2] for word in words]
    files = [word for word in words if "/" not in word and os.path.isfile(word)]
    files += Path("files.lst").read_text().splitlines() if "files.lst" in files else []
    subprocess.run(["xargs", "-0r", "cat"], input="\0".join(files).encode(), stdout=subprocess.DEVNULL, check=True)


def run(command: str, servers: Servers, most_seconds: float = math.inf) -> Run:
    """Runs a command. Its processor time includes that of the nodes, if it submits a job."""
    words = shlex.split(command)
    if (servers.folder / "minio").exists():
        subprocess.run(["rclone", "-q", "delete", f":s3:bench/{OUT}"], check=True)
    remove_outputs()
    warm(words)
    before, servers.requests, servers.fetched = servers.processor_seconds(), 0, 0
    # With this variable, peers in Python would make a system call for each line.
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONUNBUFFERED"}
    with open("log", "wb") as log:
        begin = time.perf_counter()
        process = subprocess.Popen(
            words, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=log, env=environment, start_new_session=True
        )
        stop = Timer(most_seconds, os.killpg, (process.pid, signal.SIGKILL))
        if most_seconds < math.inf:
            stop.start()
        try:
            _, status, usage = os.wait4(process.pid, 0)
        except KeyboardInterrupt:
            os.killpg(process.pid, signal.SIGKILL)
            raise
        finally:
            seconds = time.perf_counter() - begin
            stop.cancel()
    if status != 0 and seconds < most_seconds:
        sys.exit(f"{command} failed: {Path('log').read_text()}")
    uses_cluster = "submit" in words or "connect" in words
    nodes = [now - then for now, then in zip(servers.processor_seconds(), before) if uses_cluster]
    leader, leader_peak = (nodes[0], servers.peak_mib()) if nodes else (0, 0)
    processor = usage.ru_utime + usage.ru_stime + sum(nodes)
    return Run(seconds, processor, usage.ru_maxrss / 1024, status != 0, leader, leader_peak, servers.requests, servers.fetched / 1e6)


def output_digest() -> str:
    """A digest of the output's lines, whatever their order."""
    files = list(Path(OUT).glob("part-*")) or [Path(OUT)]
    return hashlib.sha256(b"\n".join(sorted(line for file in files for line in file.read_bytes().splitlines()))).hexdigest()


def parts_digest() -> str:
    return subprocess.run(["cksum", *sorted(map(str, Path(OUT).glob("part-*")))], capture_output=True, text=True, check=True).stdout


def servers_of(case: str, gristmill: str) -> AbstractContextManager[Servers]:
    if case.startswith("bucket"):
        return bucket(gristmill, ["sort.dat" if "sort" in case else "prose120.txt"], 3 if case == "bucket-workers" else 0)
    if case.startswith("cluster"):
        return one_node(gristmill)
    return fleet(gristmill) if case == "fleet" else Servers()


def measure(case: str, commands: dict[str, str], servers: Servers, rounds: int, warm_up: int, stop_at: float) -> None:
    runs: dict[str, list[Run]] = {name: [] for name in commands}
    first, digests = next(iter(runs.values())), set()
    for command in [*commands.values()] * warm_up:
        run(command, servers)
    for number in range(rounds):
        # Every other round is reversed, because a run leaves the machine's memory in a state that affects the next.
        for name, command in list(commands.items())[:: -1 if number % 2 else 1]:
            runs[name].append(run(command, servers, stop_at * first[-1].seconds if first else math.inf))
            print(f"{case}, {name}: {runs[name][-1]}", file=sys.stderr)
            if case in COMPARED:
                digests.add(output_digest())
            elif case in SAME_PARTS:
                digests.add(parts_digest())
    for name, own in runs.items():
        seconds, processor, peak, _, leader, leader_peak, requests, fetched = map(statistics.median, zip(*own))
        notes = [f"first node: {leader:.2f} processor seconds, {leader_peak:.0f} MiB"] if leader else []
        notes += [f"{requests:.0f} requests, {fetched:.1f} MB fetched"] if requests else []
        ratios = [b.seconds / a.seconds for a, b in zip(own, first)]
        ratio = f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
        stopped = ", stopped" if any(one.was_stopped for one in own) else ""
        print(f"| {case} | {name}{stopped} | {seconds:.3f} | {processor:.2f} | {peak:.0f} | {ratio} | {'; '.join(notes)} |", flush=True)
    remove_outputs()
    if len(digests) > 1:
        sys.exit(f"the outputs of {case} differ")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("gristmill", type=os.path.abspath, help="a release build")
    parser.add_argument("folder", help="folder with the inputs")
    parser.add_argument("case", nargs="+", choices=list(cases("", "")))
    parser.add_argument("--by-hand", type=os.path.abspath, default="limit", help="the program of limit/, or of steps/pagerank.rs")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--warm-up", type=int, default=1, help="rounds that are not counted")
    parser.add_argument("--stop-at", type=float, default=math.inf, help="stop a peer at this many times the first command's time")
    arguments = parser.parse_args()
    os.chdir(arguments.folder)
    make_small_inputs()
    print("| case | command | seconds | processor seconds | peak, MiB | time of the first command over this one's | notes |")
    for case in arguments.case:
        commands = cases(shlex.quote(arguments.gristmill), shlex.quote(arguments.by_hand))[case]
        with servers_of(case, arguments.gristmill) as servers:
            measure(case, commands, servers, arguments.rounds, arguments.warm_up, arguments.stop_at)


if __name__ == "__main__":
    main()
