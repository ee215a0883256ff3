"""`Dataset`, and its way to a plan."""
