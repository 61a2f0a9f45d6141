"""Helpers of `dqlite.Node`: its options, its events, its log and its executable."""
