"""The part of the package that runs a job's functions. It imports only the standard library."""
