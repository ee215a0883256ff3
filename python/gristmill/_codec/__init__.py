"""Records as bytes, and tables of other libraries as records. The other side is `code/src/python/codec`."""
