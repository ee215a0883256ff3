"""The state of a Python program that its functions see or change: variables, settings, warnings,
logs and counters.
"""
