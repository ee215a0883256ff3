"""What the operators of a task share: the streams to the program, the position in the input, and the output."""
