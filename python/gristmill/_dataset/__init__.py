"""`Dataset`: its sources, transformations and actions."""
