from gristmill import step

inputs = {"users": "csv", "events": "json"}


def user(_, row):
    yield row["user"], row["city"]


def event(_, e):
    yield e["user"], e["amount"]


def spent(name, city, amount):
    yield city, amount


def total(city, amounts):
    return sum(amounts)


steps = [step(map={"users": user, "events": event}, join=spent), step(combine=total, reduce=total)]
