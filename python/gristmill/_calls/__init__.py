"""Calls the functions of users: with retries, in other interpreters, and from the journal of a checkpoint."""
