"""Runs Django's migrations under a lease, without the default timeout, and records their rows."""
