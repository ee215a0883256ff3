"""Calls user functions: retries them, runs them in other interpreters, and reuses results from a
checkpoint's journal.
"""
