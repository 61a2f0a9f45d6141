"""The parts of `bench/run.py`, and their chart."""
