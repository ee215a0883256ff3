from gristmill import step


def link(_, line):
    a, b = line.split()
    yield int(a), int(b)


def start(page, targets):
    yield page, (1.0, list(targets))


def spread(page, state):
    rank, targets = state
    yield page, (0.0, targets)
    for t in targets:
        yield t, (rank / len(targets), [])


def damp(page, shares):
    yield page, (0.15 + 0.85 * sum(s for s, _ in shares), [t for _, some in shares for t in some])


def show(page, state):
    yield page, round(state[0], 4)


steps = [step(map=link, reduce=start), step(map=spread, reduce=damp, repeat=10), step(map=show)]
