"""The state of the user's script that its functions see or change: variables, settings, warnings,
logs and counters.
"""
