"""The session of an executor: its state, its set-up, and the attempts to run a statement on it."""
