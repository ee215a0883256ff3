"""The entry point of a job's interpreter: loads a job file or a plan, and runs tasks.

This package and the packages below it need only the standard library.
"""
