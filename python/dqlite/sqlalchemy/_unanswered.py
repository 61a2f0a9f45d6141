"""The objects of a session whose COMMIT has had no answer.

The session must roll back then. That expires its objects, and makes the new ones transient. If the
token later proves the commit, the caller expects the objects as a commit leaves them.
"""

from __future__ import annotations

from typing import Any

from sqlalchemy import inspect
from sqlalchemy.orm import Session, make_transient_to_detached
from sqlalchemy.orm.attributes import set_committed_value
from sqlalchemy.orm.collections import collection_adapter


class FlushedObjects:
    """The objects of a session, with their loaded attributes."""

    def __init__(self, session: Session) -> None:
        """Copy the attributes. Call this before the rollback."""
        self._objects = [(instance, _loaded_attributes(instance)) for instance in session]

    def restore(self, session: Session) -> None:
        """Make the objects persistent in a session that has no transaction."""
        for instance, attributes in self._objects:
            for name, value in attributes.items():
                set_committed_value(instance, name, value)
            if inspect(instance).transient:
                make_transient_to_detached(instance)

        # A commit would call the handlers of `before_commit` again, and those may write.
        transaction = session.begin()
        session.add_all(instance for instance, _ in self._objects)
        if session.expire_on_commit:
            session.expire_all()
        transaction.close()


def _loaded_attributes(instance: object) -> dict[str, Any]:
    state: Any = inspect(instance)
    attributes: dict[str, Any] = {}
    for column in state.mapper.column_attrs:
        if column.key in state.dict:
            attributes[column.key] = state.dict[column.key]

    for relationship in state.mapper.relationships:
        if relationship.key in state.dict:
            value = state.dict[relationship.key]
            if relationship.uselist:
                members: Any = collection_adapter(value)
                value = list(members)
            attributes[relationship.key] = value
    return attributes
