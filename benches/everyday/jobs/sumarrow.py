import pyarrow as pa
import pyarrow.compute as pc

batch_format = "pyarrow"


def map_batch(_, batch):
    good = pa.table(batch.filter(pc.equal(batch["status"], 200)))
    sums = good.group_by("user", use_threads=False).aggregate([("amount", "sum")])
    return zip(sums["user"].to_pylist(), sums["amount_sum"].to_pylist())


def reduce(k, v):
    return sum(v)
