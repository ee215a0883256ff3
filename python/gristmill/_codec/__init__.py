"""Encodes records as bytes, and converts tables of other libraries to records.

The other side is `runners/src/python/codec`.
"""
