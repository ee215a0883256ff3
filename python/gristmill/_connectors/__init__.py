"""The operators through which other libraries read or write the records of a task."""
