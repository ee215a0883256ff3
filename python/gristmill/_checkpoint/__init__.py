"""Finds what functions depend on, so that a checkpoint can tell which saved work is stale."""
