"""Loads a job file, and turns its functions into operators."""
