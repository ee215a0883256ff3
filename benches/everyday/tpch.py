"""Six queries derived from TPC-H as Gristmill Datasets, checked against DuckDB.

    pip install tpchgen-cli duckdb pyarrow
    tpchgen-cli parquet --scale-factor 1 --output-dir data
    python tpch.py data 3                  # runs query 3, then compares it with DuckDB's result
    python tpch.py data 3 --peer duckdb    # runs only DuckDB

The queries "1-arrow" and "6-arrow" work on batches of pyarrow, the others on rows. Money stays
Decimal, so sums must be exactly equal; only averages are floats. The exit code is 1 if a result
differs. Times are no TPC-H results.
"""

from __future__ import annotations

import argparse
import math
import operator
import re
import sys
import time
from collections.abc import Callable, Iterable, Sequence
from datetime import date
from decimal import Decimal
from typing import Any

import gristmill as gm

Row = dict[str, Any]
Answer = list[tuple[Any, ...]]
# Quantity, price, discounted price, charge, discount, and the number of lines.
Totals = tuple[Any, ...]

TABLES = ("customer", "lineitem", "nation", "orders", "region", "supplier")
LAST_SHIPMENT = date(1998, 9, 2)
IDES_OF_MARCH = date(1995, 3, 15)
YEAR_START = date(1994, 1, 1)
YEAR_END = date(1995, 1, 1)
LEAST_DISCOUNT = Decimal("0.05")
MOST_DISCOUNT = Decimal("0.07")
PRICING_COLUMNS = (
    "l_returnflag",
    "l_linestatus",
    "l_quantity",
    "l_extendedprice",
    "l_discount",
    "l_tax",
    "l_shipdate",
)
FORECAST_COLUMNS = ("l_quantity", "l_extendedprice", "l_discount", "l_shipdate")


def table(folder: str, name: str, *columns: str) -> gm.Dataset[Row]:
    return gm.read_parquet(f"{folder}/{name}.parquet", columns)


def revenue(line: Row) -> Decimal:
    net: Decimal = line["l_extendedprice"] * (1 - line["l_discount"])
    return net


def add_each(a: Totals, b: Totals) -> Totals:
    return tuple(map(operator.add, a, b))


def pricing_report(groups: Iterable[tuple[tuple[str, str], Totals]]) -> Answer:
    rows = []
    for key, (quantity, price, net, charge, discount, count) in groups:
        averages = [float(total / count) for total in (quantity, price, discount)]
        rows.append((*key, quantity, price, net, charge, *averages, count))
    return sorted(rows)


def pricing(folder: str) -> Answer:
    """Query 1: eight aggregates for four groups, over nearly all lines."""

    def totals(line: Row) -> tuple[tuple[str, str], Totals]:
        net = revenue(line)
        sums = (
            line["l_quantity"],
            line["l_extendedprice"],
            net,
            net * (1 + line["l_tax"]),
            line["l_discount"],
            1,
        )
        return (line["l_returnflag"], line["l_linestatus"]), sums

    lines = table(folder, "lineitem", *PRICING_COLUMNS).filter(
        lambda line: line["l_shipdate"] <= LAST_SHIPMENT
    )
    return pricing_report(lines.map(totals).reduce_by_key(add_each))


def pricing_in_batches(folder: str) -> Answer:
    """Query 1, where pyarrow aggregates each batch."""

    def totals(batch: Any) -> list[tuple[tuple[str, str], Totals]]:
        import pyarrow as pa
        import pyarrow.compute as pc

        # tpchgen-cli declares text as string_view, which pyarrow cannot filter.
        schema = pa.schema(
            field.with_type(pa.string()) if field.type == pa.string_view() else field
            for field in batch.schema
        )
        is_shipped = pc.less_equal(batch["l_shipdate"], LAST_SHIPMENT)
        lines = pa.table(batch.cast(schema).filter(is_shipped))
        one = pa.scalar(Decimal(1))

        net = pc.multiply(lines["l_extendedprice"], pc.subtract(one, lines["l_discount"]))
        # Without the cast, the next product would need more than 38 digits.
        net = net.cast(pa.decimal128(20, 4))
        charge = pc.multiply(net, pc.add(one, lines["l_tax"]))
        lines = lines.append_column("net", net).append_column("charge", charge)

        summed = ("l_quantity", "l_extendedprice", "net", "charge", "l_discount")
        groups = lines.group_by(["l_returnflag", "l_linestatus"], use_threads=False)
        sum_aggregates = [(name, "sum") for name in summed]
        aggregated = groups.aggregate([*sum_aggregates, ([], "count_all")])

        pairs = []
        for row in aggregated.to_pylist():
            key = (row["l_returnflag"], row["l_linestatus"])
            sums = [row[f"{name}_sum"] for name in summed]
            pairs.append((key, (*sums, row["count_all"])))
        return pairs

    return pricing_report(
        table(folder, "lineitem", *PRICING_COLUMNS)
        .map_batches(totals, format="pyarrow")
        .reduce_by_key(add_each)
    )


def shipping_priority(folder: str) -> Answer:
    """Query 3: two joins, and the ten best of many groups."""
    customers = (
        table(folder, "customer", "c_custkey", "c_mktsegment")
        .filter(lambda row: row["c_mktsegment"] == "BUILDING")
        .map(lambda row: (row["c_custkey"], None))
    )
    orders = (
        table(folder, "orders", "o_orderkey", "o_custkey", "o_orderdate", "o_shippriority")
        .filter(lambda row: row["o_orderdate"] < IDES_OF_MARCH)
        .map(lambda row: (row["o_custkey"], row))
        .join(customers)
        .map(
            lambda pair: (
                pair[1][0]["o_orderkey"],
                (pair[1][0]["o_orderdate"], pair[1][0]["o_shippriority"]),
            )
        )
    )
    best = (
        table(folder, "lineitem", "l_orderkey", "l_extendedprice", "l_discount", "l_shipdate")
        .filter(lambda line: line["l_shipdate"] > IDES_OF_MARCH)
        .map(lambda line: (line["l_orderkey"], revenue(line)))
        .join(orders)
        .map(lambda pair: ((pair[0], *pair[1][1]), pair[1][0]))
        .sum_by_key()
        .top(10, key=lambda pair: (pair[1], -pair[0][1].toordinal(), -pair[0][0]))
    )
    return [(order, total, day, priority) for (order, day, priority), total in best]


def local_suppliers(folder: str) -> Answer:
    """Query 5: six tables. The two tiny ones are collected, and travel with the functions."""
    asia = {
        row["r_regionkey"]
        for row in table(folder, "region", "r_regionkey", "r_name")
        if row["r_name"] == "ASIA"
    }
    nations = table(folder, "nation", "n_nationkey", "n_name", "n_regionkey")
    names = {row["n_nationkey"]: row["n_name"] for row in nations if row["n_regionkey"] in asia}
    customers = (
        table(folder, "customer", "c_custkey", "c_nationkey")
        .filter(lambda row: row["c_nationkey"] in names)
        .map(lambda row: (row["c_custkey"], row["c_nationkey"]))
    )
    suppliers = table(folder, "supplier", "s_suppkey", "s_nationkey").map(
        lambda row: ((row["s_suppkey"], row["s_nationkey"]), None)
    )
    nation_of_order = (
        table(folder, "orders", "o_orderkey", "o_custkey", "o_orderdate")
        .filter(lambda row: YEAR_START <= row["o_orderdate"] < YEAR_END)
        .map(lambda row: (row["o_custkey"], row["o_orderkey"]))
        .join(customers)
        .map(lambda pair: pair[1])
    )
    by_nation = (
        table(folder, "lineitem", "l_orderkey", "l_suppkey", "l_extendedprice", "l_discount")
        .map(lambda line: (line["l_orderkey"], (line["l_suppkey"], revenue(line))))
        .join(nation_of_order)
        .map(lambda pair: ((pair[1][0][0], pair[1][1]), pair[1][0][1]))
        .join(suppliers)
        .map(lambda pair: (names[pair[0][1]], pair[1][0]))
        .sum_by_key()
    )
    return sorted(by_nation, key=lambda pair: -pair[1])


def forecast(folder: str) -> Answer:
    """Query 6: a filter that keeps one line in fifty, and a sum."""

    def is_counted(line: Row) -> bool:
        in_year = YEAR_START <= line["l_shipdate"] < YEAR_END
        return bool(
            in_year
            and LEAST_DISCOUNT <= line["l_discount"] <= MOST_DISCOUNT
            and line["l_quantity"] < 24
        )

    lines = table(folder, "lineitem", *FORECAST_COLUMNS).filter(is_counted)
    discounts = lines.map(lambda line: line["l_extendedprice"] * line["l_discount"])
    return [(discounts.reduce(operator.add),)]


def forecast_in_batches(folder: str) -> Answer:
    """Query 6, where pyarrow filters and sums each batch."""

    def total(batch: Any) -> list[Decimal]:
        import pyarrow.compute as pc

        day = batch["l_shipdate"]
        discount = batch["l_discount"]
        in_year = pc.and_(pc.greater_equal(day, YEAR_START), pc.less(day, YEAR_END))
        in_range = pc.and_(
            pc.greater_equal(discount, LEAST_DISCOUNT), pc.less_equal(discount, MOST_DISCOUNT)
        )
        is_counted = pc.and_(in_year, in_range)
        is_small = pc.less(batch["l_quantity"], Decimal(24))
        lines = batch.filter(pc.and_(is_counted, is_small))
        discounts = pc.multiply(lines["l_extendedprice"], lines["l_discount"])
        return [pc.sum(discounts, min_count=0).as_py()]

    totals = table(folder, "lineitem", *FORECAST_COLUMNS).map_batches(total, format="pyarrow")
    return [(totals.reduce(operator.add),)]


def customer_distribution(folder: str) -> Answer:
    """Query 13: a left join, and a count of counts."""
    is_special = re.compile("special.*requests").search
    orders = (
        table(folder, "orders", "o_orderkey", "o_custkey", "o_comment")
        .filter(lambda row: not is_special(row["o_comment"]))
        .map(lambda row: (row["o_custkey"], row["o_orderkey"]))
    )
    distribution = (
        table(folder, "customer", "c_custkey")
        .map(lambda row: (row["c_custkey"], None))
        .left_join(orders)
        .map_values(lambda both: int(both[1] is not None))
        .sum_by_key()
        .map(lambda pair: pair[1])
        .count_by_value()
    )
    return sorted(distribution, key=lambda pair: (-pair[1], -pair[0]))


def large_orders(folder: str) -> Answer:
    """Query 18: a sum for each order, of which few pass, and two joins."""
    large = (
        table(folder, "lineitem", "l_orderkey", "l_quantity")
        .map(lambda line: (line["l_orderkey"], line["l_quantity"]))
        .sum_by_key()
        .filter(lambda pair: pair[1] > 300)
    )
    names = table(folder, "customer", "c_custkey", "c_name").map(
        lambda row: (row["c_custkey"], row["c_name"])
    )
    return (
        table(folder, "orders", "o_orderkey", "o_custkey", "o_orderdate", "o_totalprice")
        .map(lambda row: (row["o_orderkey"], row))
        .join(large)
        .map(
            lambda pair: (
                pair[1][0]["o_custkey"],
                (pair[0], pair[1][0]["o_orderdate"], pair[1][0]["o_totalprice"], pair[1][1]),
            )
        )
        .join(names)
        .map(lambda pair: (pair[1][1], pair[0], *pair[1][0]))
        .top(100, key=lambda row: (row[4], -row[3].toordinal(), -row[2]))
    )


QUERIES: dict[str, Callable[[str], Answer]] = {
    "1": pricing,
    "1-arrow": pricing_in_batches,
    "3": shipping_priority,
    "5": local_suppliers,
    "6": forecast,
    "6-arrow": forecast_in_batches,
    "13": customer_distribution,
    "18": large_orders,
}

SQL = {
    "1": """
        SELECT l_returnflag, l_linestatus, sum(l_quantity), sum(l_extendedprice), sum(net), sum(net * (1 + l_tax)),
               avg(l_quantity), avg(l_extendedprice), avg(l_discount), count(*)
        FROM (SELECT *, l_extendedprice * (1 - l_discount) AS net FROM lineitem WHERE l_shipdate <= DATE '1998-09-02')
        GROUP BY 1, 2 ORDER BY 1, 2""",
    "3": """
        SELECT o_orderkey, sum(l_extendedprice * (1 - l_discount)), o_orderdate, o_shippriority
        FROM lineitem JOIN orders ON o_orderkey = l_orderkey JOIN customer ON c_custkey = o_custkey
        WHERE c_mktsegment = 'BUILDING' AND o_orderdate < DATE '1995-03-15' AND l_shipdate > DATE '1995-03-15'
        GROUP BY 1, 3, 4 ORDER BY 2 DESC, 3, 1 LIMIT 10""",
    "5": """
        SELECT n_name, sum(l_extendedprice * (1 - l_discount))
        FROM lineitem JOIN orders ON o_orderkey = l_orderkey JOIN customer ON c_custkey = o_custkey
             JOIN supplier ON s_suppkey = l_suppkey AND s_nationkey = c_nationkey
             JOIN nation ON n_nationkey = s_nationkey JOIN region ON r_regionkey = n_regionkey
        WHERE r_name = 'ASIA' AND o_orderdate BETWEEN DATE '1994-01-01' AND DATE '1994-12-31'
        GROUP BY 1 ORDER BY 2 DESC""",
    "6": """
        SELECT sum(l_extendedprice * l_discount) FROM lineitem
        WHERE l_shipdate BETWEEN DATE '1994-01-01' AND DATE '1994-12-31' AND l_discount BETWEEN 0.05 AND 0.07 AND l_quantity < 24""",
    "13": """
        WITH usual AS (SELECT * FROM orders WHERE o_comment NOT LIKE '%special%requests%'),
             counted AS (SELECT count(o_orderkey) AS n FROM customer LEFT JOIN usual ON o_custkey = c_custkey GROUP BY c_custkey)
        SELECT n, count(*) FROM counted GROUP BY 1 ORDER BY 2 DESC, 1 DESC""",
    "18": """
        WITH large AS (SELECT l_orderkey, sum(l_quantity) AS quantity FROM lineitem GROUP BY 1 HAVING quantity > 300)
        SELECT c_name, c_custkey, o_orderkey, o_orderdate, o_totalprice, quantity
        FROM large JOIN orders ON o_orderkey = l_orderkey JOIN customer ON c_custkey = o_custkey
        ORDER BY 5 DESC, 4, 3 LIMIT 100""",
}


def by_duckdb(folder: str, query: str) -> Answer:
    import duckdb

    with duckdb.connect(
        config={"autoinstall_known_extensions": False, "autoload_known_extensions": False}
    ) as database:
        for name in TABLES:
            database.read_parquet(f"{folder}/{name}.parquet").create_view(name)

        number, _, _ = query.partition("-")
        return list(database.execute(SQL[number]).fetchall())


def is_same(actual: Sequence[Any], wanted: Sequence[Any]) -> bool:
    """Whether two rows have equal values of the same types."""
    return len(actual) == len(wanted) and all(map(is_same_value, actual, wanted))


def is_same_value(actual: Any, wanted: Any) -> bool:
    if type(actual) is not type(wanted):
        return False
    if isinstance(actual, float):
        return math.isclose(actual, wanted, rel_tol=1e-12)
    return bool(actual == wanted)


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument(
        "folder", metavar="DATA_DIR", help="has lineitem.parquet and the other tables"
    )
    parser.add_argument("query", metavar="QUERY", choices=QUERIES, help=", ".join(QUERIES))
    parser.add_argument("--peer", choices=["duckdb"], help="run this in place of Gristmill")
    parser.add_argument(
        "--no-check",
        action="store_true",
        help="leave out the comparison, as for measuring the whole process",
    )
    place = parser.add_mutually_exclusive_group()
    place.add_argument("--memory", help="as in gm.local, such as 256MiB")
    place.add_argument(
        "--at",
        metavar="ADDRESS",
        help="run on this cluster, whose store has DATA_DIR under the same name",
    )
    parser.add_argument("--python", help="with --at, the workers' own interpreter")
    args = parser.parse_args()

    start = time.perf_counter()
    if args.peer:
        answer = by_duckdb(args.folder, args.query)
    else:
        if args.at:
            session = gm.connect(at=args.at, python=args.python)
        else:
            session = gm.local(memory=args.memory)
        with session:
            answer = QUERIES[args.query](args.folder)

    seconds = time.perf_counter() - start
    for row in answer:
        print(*row, sep="\t")

    print(
        f"query {args.query} by {args.peer or 'gristmill'}: {len(answer)} rows in {seconds:.2f} s",
        file=sys.stderr,
    )
    if args.peer or args.no_check:
        return 0

    wanted = by_duckdb(args.folder, args.query)
    if len(answer) == len(wanted) and all(map(is_same, answer, wanted)):
        print("equal to DuckDB's result", file=sys.stderr)
        return 0

    print("differs from DuckDB's result:", *wanted, sep="\n", file=sys.stderr)
    return 1


if __name__ == "__main__":
    sys.exit(main())
