"""Helpers of `dqlite.Node`: its events, its log and its executable."""
