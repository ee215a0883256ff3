"""What a task's operators share: the streams to the `gristmill` program, the position in the input, and the output."""
