"""Rules for implicit transactions, from PEP 249 and ``sqlite3``. No I/O."""

from __future__ import annotations

from typing import Final, Literal, NoReturn, TypeAlias, get_args

from dqlite import _native, exceptions
from dqlite._sql.text import CHANGING, classify, pragma

LEGACY_TRANSACTION_CONTROL: Final = -1
"""The value of ``autocommit`` with which only writes begin a transaction."""

SessionMode: TypeAlias = Literal[
    "auto", "immediate", "concurrent", "read_committed", "deferred", "exclusive", "read_only"
]
"""How a transaction begins with ``autocommit=False``.

``auto``: deferred before a read, and as `isolation_level` says before a write; see also
`WriteTransactionControl`. ``read_only``: deferred, and writes raise an error. The others apply to
all transactions.
"""

_LEVELS: Final = {"": "DEFERRED", "DEFERRED": "DEFERRED"}
_LEVELS.update({word: word for word in ("IMMEDIATE", "CONCURRENT", "EXCLUSIVE")})
_LEVELS.update(dict.fromkeys(("READ COMMITTED", "READ_COMMITTED"), "READ_COMMITTED"))
_OWN_BEGINS: Final = {
    "CONCURRENT": _native.BEGIN_CONCURRENT,
    "READ_COMMITTED": _native.BEGIN_READ_COMMITTED,
}
_READING: Final = frozenset({"select", "values", "explain"})
# These cannot run in a transaction, end one, or concern the connection instead of the data.
_OUTSIDE: Final = frozenset(
    {"attach", "begin", "commit", "detach", "empty", "pragma", "release", "rollback", "vacuum"}
) | {"rollback to"}
_STORED_SETTINGS: Final = frozenset({"application_id", "schema_version", "user_version"})


TAKE_WRITE_LOCK: Final = _native.TAKE_WRITE_LOCK
"""Makes the open transaction take the write lock until its end, and does nothing else."""


def begin_statement(mode: str) -> str:
    """Return the BEGIN of a mode, which is in any case."""
    word = mode.upper()
    return _OWN_BEGINS.get(word, f"BEGIN {word}")


def locks_at_begin(mode: str) -> bool:
    """Return whether a transaction of this mode takes the write lock at its start."""
    return mode in {"immediate", "exclusive"}


def is_transactional_write(sql: str) -> bool:
    """Return whether a statement may change rows or the schema, as part of a transaction."""
    verb, writes = classify(sql)
    return writes and verb != "savepoint" and verb not in _OUTSIDE


def check_readonly(sql: str) -> None:
    """Raise ReadOnlyError for a write in a read-only block."""
    if is_transactional_write(sql):
        text = f"the transaction is read-only: {_native.statement_verb(sql).upper()} is refused"
        raise exceptions.ReadOnlyError(text)


def check_read_only_mode(sql: str) -> None:
    """Raise ReadOnlyError for a statement that the session mode ``read_only`` refuses."""
    verb = _native.statement_verb(sql)
    if is_transactional_write(sql) or changes_file(verb, sql):
        _refuse_in_read_only_mode(verb)


def changes_file(verb: str, sql: str) -> bool:
    """Return whether a statement that begins no transaction writes to the database."""
    found = pragma(sql) if verb == "pragma" else None
    if found is None:
        return verb == "vacuum"
    if found.name in _STORED_SETTINGS:
        return found.value is not None
    return found.name == "incremental_vacuum"


def _refuse_in_read_only_mode(verb: str) -> NoReturn:
    text = f"session_mode is read_only: {verb.upper()} is refused"
    raise exceptions.ReadOnlyError(text)


class TransactionControl:
    """The transaction options of one connection.

    The default is IMMEDIATE: a deferred transaction that reads first fails at its first write if
    another client has committed in between, and waiting does not help.
    """

    __slots__ = ("_autocommit", "_isolation_level", "_session_mode", "manual")

    def __init__(
        self, autocommit: bool | int = True, isolation_level: str | None = "IMMEDIATE"
    ) -> None:
        """Check and store the options; ProgrammingError names the wrong one."""
        self.autocommit = autocommit
        self.isolation_level = isolation_level
        self._session_mode: SessionMode = "auto"

    @property
    def autocommit(self) -> bool | int:
        """True, False or `LEGACY_TRANSACTION_CONTROL`."""
        return self._autocommit

    @autocommit.setter
    def autocommit(self, value: bool | int) -> None:
        if value is not True and value is not False and value != LEGACY_TRANSACTION_CONTROL:
            text = f"autocommit must be True, False or LEGACY_TRANSACTION_CONTROL, got {value!r}"
            raise exceptions.ProgrammingError(text)
        self._autocommit = value
        self.manual = value is not True

    @property
    def isolation_level(self) -> str | None:
        """IMMEDIATE, CONCURRENT, READ COMMITTED, EXCLUSIVE, DEFERRED, ``""`` (deferred) or None."""
        return self._isolation_level

    @isolation_level.setter
    def isolation_level(self, value: str | None) -> None:
        level = value.upper() if isinstance(value, str) else value
        if level is not None and level not in _LEVELS:
            text = f"isolation_level must be None or one of {sorted(_LEVELS)}, got {value!r}"
            raise exceptions.ProgrammingError(text)
        self._isolation_level = level

    @property
    def session_mode(self) -> SessionMode:
        """How transactions begin with ``autocommit=False``."""
        return self._session_mode

    @session_mode.setter
    def session_mode(self, value: SessionMode) -> None:
        if value not in get_args(SessionMode):
            text = f"session_mode must be one of {list(get_args(SessionMode))}, got {value!r}"
            raise exceptions.ProgrammingError(text)
        self._choose(value)

    def _choose(self, mode: SessionMode) -> None:
        self._session_mode = mode

    @property
    def is_autocommit(self) -> bool:
        """Whether each statement commits on its own, unless a transaction was begun."""
        return self._autocommit is True

    @property
    def is_read_committed(self) -> bool:
        """Whether these are the rules of an ORM at that level; see `read_committed`."""
        return False

    @property
    def is_legacy(self) -> bool:
        """Whether transactions begin as in ``sqlite3`` before Python 3.12."""
        return self.manual and self._autocommit is not False

    def implicit_begin(self, sql: str, *, in_transaction: bool) -> str | None:
        """Return the BEGIN that must precede `sql`, or None; see also `check`."""
        has_no_mode = self._isolation_level is None and self._session_mode == "auto"
        if has_no_mode and self._autocommit == LEGACY_TRANSACTION_CONTROL:
            return None

        if self._session_mode == "read_only" and not self.is_legacy:
            check_read_only_mode(sql)

        verb, writes = classify(sql)
        if in_transaction:
            self.check(verb, writes=writes)
            return None

        # Locks would end with a query that runs alone.
        if verb == "select" and _native.calls_lock_function(sql):
            return self.begin_before("update", writes=True)
        return self.begin_before(verb, writes=writes) if self.begins_before(sql) else None

    def begins_before(self, sql: str) -> bool:
        """Return False for a statement that does not begin a transaction, as in ``sqlite3``."""
        return not self.is_legacy or _native.begins_transaction(sql)

    def begin_before(self, verb: str, *, writes: bool) -> str | None:
        """Return the BEGIN that must precede a statement outside a transaction, or None.

        `verb` comes from `_native.statement_verb`; `writes` says whether the statement may write.
        """
        if self.is_autocommit or verb in _OUTSIDE:
            return None
        level = _LEVELS.get(self._isolation_level or "", "DEFERRED")
        if self.is_legacy:
            begins = verb in CHANGING and self._isolation_level is not None
            return begin_statement(level) if begins else None
        if self._session_mode == "read_only":
            if writes:
                _refuse_in_read_only_mode(verb)
            return "BEGIN DEFERRED"
        if self._session_mode != "auto":
            return begin_statement(self._session_mode)
        return begin_statement(level) if writes or verb not in _READING else "BEGIN DEFERRED"

    def expects_begin(self, sql: str) -> bool:
        """Return whether a program for ``sqlite3`` expects the BEGIN that precedes `sql`.

        Its transaction ignores ``PRAGMA foreign_keys``. For other ones, see `foreign_keys`.
        """
        return self._session_mode == "auto" and _native.begins_transaction(sql)

    def withdraws_begin(self, error: BaseException) -> bool:
        """Return whether an implicit BEGIN is rolled back after this error of its statement.

        ``sqlite3`` compiles a statement first, so wrong SQL begins no transaction. Otherwise the
        write lock would stay taken, and later changes of the schema would wait for a commit.
        """
        return self.is_legacy and getattr(error, "sqlite_errorname", None) == "SQLITE_ERROR"

    def check(self, verb: str, *, writes: bool) -> None:
        """Raise ReadOnlyError for a write in a read-only transaction."""
        if writes and self._session_mode == "read_only" and verb not in _OUTSIDE:
            self.begin_before(verb, writes=True)


class WriteTransactionControl(TransactionControl):
    """With ``autocommit=False``, begins a transaction with the first write, as ``sqlite3`` does.

    Before that, each read is a transaction of its own. A session that reads first and writes later
    therefore never fails because another client has committed in between, and readers do not wait
    for writers. All modes but ``auto`` begin the transaction with the first statement.
    """

    __slots__ = ()

    def begin_before(self, verb: str, *, writes: bool) -> str | None:
        """Return the BEGIN that must precede a statement outside a transaction, or None."""
        if self._session_mode == "auto" and not writes:
            return None
        return super().begin_before(verb, writes=writes)


class AiosqliteControl(WriteTransactionControl):
    """For a program that does not set ``autocommit``: the rules of aiosqlite.

    Session modes exist only with ``autocommit=False``, so choosing one also chooses that.
    """

    __slots__ = ()

    def __init__(self, isolation_level: str | None) -> None:
        """Start with `LEGACY_TRANSACTION_CONTROL`."""
        super().__init__(LEGACY_TRANSACTION_CONTROL, isolation_level)

    def _choose(self, mode: SessionMode) -> None:
        super()._choose(mode)
        if self.is_legacy:
            self.autocommit = False
