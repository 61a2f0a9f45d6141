"""When a transaction begins and takes the write lock, and whether it has committed."""
