def map(_, e):
    yield e["user"], (e["time"], e["path"])


def reduce(user, events):
    times = [t for t, _ in sorted(events)]
    return 1 + sum(b - a > 1800 for a, b in zip(times, times[1:]))
