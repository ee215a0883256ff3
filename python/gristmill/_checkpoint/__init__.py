"""Finds the dependencies of functions, so that a checkpoint can tell which saved work is stale."""
