"""The first migration makes rows, and the second one can fail."""
