"""Helpers of `dqlite.ConnectionPool`: its sessions, and the connections that it lends."""
