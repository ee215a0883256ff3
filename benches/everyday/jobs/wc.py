def map(_, line):
    for w in line.split():
        yield w, 1


def combine(k, v):
    return sum(v)


def reduce(k, v):
    return sum(v)
