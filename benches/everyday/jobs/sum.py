def map(_, e):
    if e["status"] == 200:
        yield e["user"], e["amount"]


def combine(k, v):
    return sum(v)


def reduce(k, v):
    return sum(v)
