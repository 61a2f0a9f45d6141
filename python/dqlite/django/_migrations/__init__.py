"""Runs Django's migrations under a lease, and without the default timeout."""
