"""The entry point of a job's interpreter: loads a job file or a plan, and runs tasks.

This package and the packages that it imports need only the standard library.
"""
