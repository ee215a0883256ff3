"""The graph of a Dataset, its plan, and the jobs that an action runs."""
