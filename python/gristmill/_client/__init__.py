"""Starts jobs through the program `gristmill`, on this machine or on a cluster, and reads their
reports.
"""
