"""The part of the package that starts jobs: it plans the steps of a Dataset, and has the program run them."""
