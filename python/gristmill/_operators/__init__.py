"""The operators that a task passes its records through. Each declares what it takes and gives."""
