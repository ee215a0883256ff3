"""The operators that a task passes its records through.

Each declares the forms of its input and output.
"""
