"""The parts of `dqlite.redirect`, which is complete: add no further case."""
