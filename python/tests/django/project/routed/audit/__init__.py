"""The application of the alias `logs`. It has no migrations."""
