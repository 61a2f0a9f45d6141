"""The parts of `dqlite.redirect`."""
