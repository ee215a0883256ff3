"""The program of an interpreter: loads a job file or a plan, and runs tasks. It and all below it need only the standard library."""
