"""The parts of a task that its operators share: the streams to the `gristmill` program, the input
position, and the output.
"""
