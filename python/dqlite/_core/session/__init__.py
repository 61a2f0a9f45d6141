"""The session of an executor: its state, and the steps that run a statement on it."""
