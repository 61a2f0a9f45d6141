"""A shop that stores each order exactly once, also in a failover."""
