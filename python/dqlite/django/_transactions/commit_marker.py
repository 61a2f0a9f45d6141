"""Tells whether a block has committed, also if a later function of ``on_commit`` raises."""


class CommitMarker:
    """A function for ``on_commit`` that only notes the commit."""

    has_committed = False

    def __call__(self) -> None:
        """Note the commit."""
        self.has_committed = True
