"""Leases, queues and workers."""
