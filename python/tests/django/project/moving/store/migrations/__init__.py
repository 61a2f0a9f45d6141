"""Only the rows of these migrations matter."""
