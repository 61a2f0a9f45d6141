"""The database and the five transactions of TPC-C, at a tenth of the size of a warehouse.

This is not an official TPC benchmark; bench/README.md lists what differs.
"""
