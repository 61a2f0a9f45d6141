# ruff: noqa: N805 - ruff cannot tell that `_SubstituteType` is a metaclass
"""Classes that pass for a class of ``sqlite3``."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Protocol


def substitute_for(original: Any, bases: tuple[Any, ...], **members: Any) -> Any:
    """Return a class with these bases and members that passes for `original`."""
    members.update(
        __module__=original.__module__,
        __doc__=original.__doc__,
        __slots__=(),
        _is_protocol=False,  # before Python 3.12, the type of protocols needs this
        _dqlite_original=original,
    )
    return _SubstituteType(original.__name__, bases, members)


if TYPE_CHECKING:  # the class has no public name
    from abc import ABCMeta as _ProtocolType
else:
    _ProtocolType = type(Protocol)


class _SubstituteType(_ProtocolType):
    """The type of a class that passes for another in checks and comparisons.

    A class with `_dqlite_open` has no instances: a call gives an object for a file, or one for a
    cluster. A program's subclasses inherit this type, and behave as ordinary classes. The type
    derives from that of protocols, so that a subclass can also have an ABC or a protocol as a base.
    """

    def __call__(cls, *args: Any, **kwargs: Any) -> Any:
        if "_dqlite_open" not in vars(cls):
            return super().__call__(*args, **kwargs)
        return vars(cls)["_dqlite_open"](*args, **kwargs)

    def __instancecheck__(cls, instance: Any) -> bool:
        if (original := _original_of(cls)) is None:
            return super().__instancecheck__(instance)
        return isinstance(instance, original)

    def __subclasscheck__(cls, subclass: type) -> bool:
        if (original := _original_of(cls)) is None:
            return super().__subclasscheck__(subclass)
        return issubclass(subclass, original)

    def __eq__(cls, other: object) -> bool:
        if (original := _original_of(cls)) is None:
            return super().__eq__(other)
        return other is cls or other == original

    def __hash__(cls) -> int:
        if (original := _original_of(cls)) is None:
            return super().__hash__()
        return hash(original)


def _original_of(cls: type) -> type | None:
    """Return the class that `cls` passes for; None for a program's subclass."""
    return vars(cls).get("_dqlite_original")
