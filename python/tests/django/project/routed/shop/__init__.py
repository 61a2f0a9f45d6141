"""The application of the default alias."""
