"""The native module: sockets, wire bytes, rows. Private; everything public is in `dqlite`."""

import os
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextvars import ContextVar
from os import PathLike
from types import EllipsisType
from typing import Any, ClassVar, Literal, Protocol, SupportsIndex, TypeAlias, final, overload

from dqlite.aio import _event_loop as _loop
from dqlite.exceptions import SessionKilledError

__all__ = [
    "BEGIN_CONCURRENT",
    "BEGIN_READ_COMMITTED",
    "BEGIN_YIELDING",
    "DUPLICATE_COLUMN",
    "FENCE_CREATE",
    "FENCE_WRITE",
    "HANDSHAKE",
    "IS_LOCKED",
    "JOB_CHANGES",
    "JOB_LOCK_TIMEOUT",
    "JOB_SCHEMA",
    "JOB_SQL",
    "LEASE_HOLDER",
    "LEASE_SCHEMA",
    "LOCK",
    "LOCK_NOWAIT",
    "MAX_CLAIMING_CALLS",
    "MAX_REPEAT_PAUSE",
    "MIGRATION_LEASE",
    "MIGRATION_TTL",
    "MIGRATION_WAIT_TIMEOUT",
    "REPEAT_TIMEOUT",
    "TAKE_WRITE_LOCK",
    "TOKEN_CREATE",
    "TOKEN_FORGET",
    "TOKEN_INSERT",
    "Admin",
    "Answer",
    "ArrowSchema",
    "ArrowTable",
    "Backoff",
    "Batch",
    "Call",
    "ChangeLog",
    "Config",
    "Connection",
    "Decider",
    "Definitions",
    "Dial",
    "Doubt",
    "Encoded",
    "Hold",
    "Holder",
    "Lane",
    "Loader",
    "LogLines",
    "NearTransaction",
    "Node",
    "NodeEvents",
    "Places",
    "Projection",
    "Record",
    "Renewer",
    "Result",
    "Retries",
    "Stream",
    "Wait",
    "__version__",
    "arrow_stream",
    "begins_transaction",
    "calls_lock_function",
    "check_name",
    "check_payload",
    "code_name",
    "code_names",
    "cron_columns",
    "dial",
    "find_place",
    "is_complete",
    "millis",
    "needs_fence",
    "parameters",
    "parse_cluster_yaml",
    "parse_duration",
    "period_columns",
    "plan_statement",
    "pragma_only_reads",
    "pragma_substitute",
    "proves_open",
    "put_statement",
    "quote_identifier",
    "schema_trouble",
    "setting_scope",
    "single_address",
    "sleep_if_exiting",
    "spaced_tokens",
    "split",
    "split_lines",
    "statement_kind",
    "statement_verb",
    "stop_nodes",
    "stored_address",
    "strip_comments",
    "token_finding",
    "token_pruning",
    "tokens",
    "wire_decode",
    "wire_encode",
    "wire_trace",
]

__version__: str

_Take: TypeAlias = Literal["all", "first", "value", "result", "stream"]
_RowShape: TypeAlias = Literal["record", "tuple", "list", "dict"]
_Types: TypeAlias = Literal["auto", "strict", "raw", "client"]
_Kind: TypeAlias = Literal["read", "write", "begin", "commit", "rollback", "other", "empty"]

@final
class Record(Sequence[Any]):
    """One row of a result: an immutable sequence of values that can also be read by column name.

    ``record[0]``, ``record["name"]`` and ``record[1:3]`` (a tuple) work, and so do ``keys()``,
    ``values()``, ``items()`` and ``get()``. A name matches exactly first, then regardless of ASCII
    case; of several columns with one name the first counts. A record is equal to the tuple of its
    values and has the same hash. Columns are not attributes, so no column name can hide a method.
    """

    def __new__(cls, cursor: Any, values: Sequence[Any]) -> Record: ...
    def __len__(self) -> int: ...
    @overload
    def __getitem__(self, key: SupportsIndex, /) -> Any: ...
    @overload
    def __getitem__(self, key: slice, /) -> tuple[Any, ...]: ...
    @overload
    def __getitem__(self, key: str, /) -> Any: ...
    def __iter__(self) -> Iterator[Any]: ...
    def __contains__(self, value: object, /) -> bool: ...
    def __eq__(self, other: object, /) -> bool: ...
    def __hash__(self) -> int: ...
    def keys(self) -> list[str]: ...
    def values(self) -> list[Any]: ...
    def items(self) -> list[tuple[str, Any]]: ...
    def get(self, key: str, default: Any = None) -> Any: ...
    def _asdict(self) -> dict[str, Any]: ...
    @staticmethod
    def _restore(names: list[str], values: Sequence[Any]) -> Record: ...

@final
class Projection:
    """What a call gives back: which part of the result, as which objects.

    `take`: ``"all"`` a list of rows, ``"first"`` a row or None, ``"value"`` one cell of the first
    row or None, ``"result"`` a `Result`, ``"stream"`` a `Result` if the answer fits one message and
    else a `Stream`. `types` ``"client"`` is ``"raw"`` with every BOOLEAN cell as bool. With
    `escapes`, text in rows that is not UTF-8 gets surrogate escapes instead of a DataError.
    """

    def __new__(
        cls,
        take: _Take,
        row: _RowShape = "record",
        types: _Types = "auto",
        *,
        column: int = 0,
        tags: bool = False,
        escapes: bool = False,
    ) -> Projection: ...

@final
class Result:
    """Everything a statement answered."""

    @property
    def columns(self) -> list[str] | None:
        """Column names; None if the statement gives no rows."""
    @property
    def tags(self) -> list[list[int]]:
        """Wire tags: of the first row only, or of each row if the projection asked for `tags`."""
    @property
    def rows(self) -> list[Any]: ...
    @property
    def rowcount(self) -> int:
        """Rows changed, or given by RETURNING; -1 where there is no such number."""
    @property
    def lastrowid(self) -> int | None:
        """The row id of an INSERT or REPLACE, else None."""
    def arrow(self, left: int, batch_rows: int, types: list[tuple[str, str]]) -> ArrowTable:
        """The last `left` rows; only of a result that a ``"stream"`` was asked for."""

@final
class Batch:
    """The statements of a transaction, sent as one request; the only argument of a call."""

    def __new__(cls, statements: list[tuple[str, tuple[Any, ...]]], strict: bool) -> Batch: ...
    @property
    def sql(self) -> str:
        """The texts of all statements."""
    @property
    def params_count(self) -> int:
        """The number of parameters of all statements."""
    @property
    def is_one_request(self) -> bool:
        """Whether a server may be able to run it as one request."""
    def results(
        self, projection: Projection, reply: list[tuple[int, int, bytes | None]]
    ) -> list[tuple[list[Record], int, int | None]]:
        """Convert the answer: rows, changed rows and the last row id of each statement."""

@final
class Doubt:
    """A write whose reply was lost; the only argument of a call on a later session."""

_Setback: TypeAlias = tuple[str, int, str, str, str]
_Step: TypeAlias = tuple[str, Any]

@final
class Call:
    """The attempts of one request."""

    def __new__(cls, seconds: float | None, busy_seconds: float) -> Call:
        """Start with this time left: in all, and for waits for the write lock."""

@final
class Decider:
    """The decisions of one connection; ``dqlite_client::internal::decider`` explains them."""

    def __new__(cls, config: Config) -> Decider: ...
    def route(
        self, sql: str, near: Connection | None, leader: Connection | None
    ) -> Literal["near", "leader", "nowhere"]:
        """Where a statement runs at the level ``fresh``. `near` is None unless it is current."""
    def stays_near(self, sql: str, near: Connection, leader: Connection | None) -> bool:
        """Whether `near` can run the statement at once."""
    def require_leader(self) -> None: ...
    def switch_sessions(self) -> None: ...
    def begin_loan(self, leader: Connection | None) -> None: ...
    @property
    def lost_transaction(self) -> Literal["unreported", "reported", "ended"]: ...
    def end_transaction(self) -> None: ...
    @property
    def has_lost_objects(self) -> bool: ...
    def take_lost_objects(self) -> list[str]: ...
    def request_failed(
        self,
        call: Call,
        session: Connection | None,
        sql: str | None,
        error: _Setback,
        *,
        is_broken: bool,
        reconnect: bool,
    ) -> _Step: ...
    def step_succeeded(self, call: Call) -> _Step: ...
    def step_failed(self, call: Call, error: _Setback) -> _Step: ...

@final
class Wait:
    """A wait for a commit or a position; the only argument of a call.

    The answer is whether it has happened, and the position of the node. It is None if the server
    cannot wait. Without a timeout it only asks for the position.
    """

    IN_TRANSACTION: ClassVar[str]
    NO_POSITIONS: ClassVar[str]

    def __new__(cls, timeout: float | None = None, position: str | None = None) -> Wait: ...
    @property
    def reply_timeout(self) -> float:
        """The seconds within which the answer must arrive."""
    @property
    def poll_interval(self) -> float:
        """The seconds to sleep instead, if the server cannot wait."""
    def not_reached(self, address: str) -> str:
        """Explain a wait for a position that has failed."""

@final
class ChangeLog:
    """The statements of the change feed, and the meaning of their results."""

    FIND_TABLE: ClassVar[str]
    NEWEST: ClassVar[str]
    PAGE: ClassVar[str]

    @staticmethod
    def track(table: str, found: str | None) -> list[str]:
        """Return the statements that start tracking, from the result of `FIND_TABLE`."""
    @staticmethod
    def untrack(table: str) -> list[str]: ...
    @staticmethod
    def retain(size: int) -> list[str]: ...
    @staticmethod
    def cursor(newest: tuple[int, int] | None) -> str:
        """Return the cursor for the row of `NEWEST`."""
    @staticmethod
    def page_arguments(after: str | None) -> tuple[int | None, int]: ...
    @staticmethod
    def page(
        after: str | None, rows: list[tuple[int, int, int, bytes]], accepts_altered: bool
    ) -> tuple[list[tuple[str, float, list[Any], list[str]]], str | None, bool]:
        """Decode the rows of `PAGE`: transactions, the next cursor, and whether there is more."""
    @staticmethod
    def explain(message: str, after: str | None) -> None:
        """Raise a better error for this message of a server, if there is one."""

def statement_kind(sql: str) -> _Kind:
    """What one statement is; two statements are a ProgrammingError."""

def statement_verb(sql: str) -> str:
    """Its verb in lower case: ``"insert"``, ``"rollback to"``, ``"other"``, ``"empty"``."""

@final
class NearTransaction:
    """What a transaction has done on the near node."""

def proves_open(message: str) -> bool:
    """Return whether this text of a failed BEGIN proves that a transaction is open."""

def begins_transaction(sql: str) -> bool:
    """Return True if ``sqlite3`` begins a transaction before this statement.

    Its first word is INSERT, UPDATE, DELETE or REPLACE; ``WITH ... INSERT`` begins none.
    """

def tokens(sql: str, limit: int | None = None) -> list[str]:
    """The first tokens of a text, without comments and semicolons."""

def spaced_tokens(sql: str) -> list[str]:
    """All tokens and comments, each with the blanks before it."""

def calls_lock_function(sql: str) -> bool:
    """Return whether the text calls a function of row locks."""

def strip_comments(sql: str) -> str:
    """The text from its first token that is no comment."""

def quote_identifier(name: str) -> str: ...
def needs_fence(sql: str) -> bool:
    """Whether a linearizable statement needs `FENCE_WRITE` first, on a server without barriers."""

def is_complete(text: str) -> bool: ...
def pragma_only_reads(name: str, has_value: bool) -> bool: ...
def pragma_substitute(sql: str) -> str | None: ...
def setting_scope(name: str) -> Literal["session", "schema"] | None: ...
def parameters(sql: str) -> list[str | None]:
    """The names of a statement's parameters in order, None for those without one."""

def split(script: str) -> list[str]:
    """The statements of a script, without what stands between them."""

def split_lines(script: str) -> list[tuple[int, str]]:
    """The statements of a script, each with the line where it begins, from 1."""

FENCE_WRITE: str
FENCE_CREATE: str
TOKEN_CREATE: str
BEGIN_CONCURRENT: str
BEGIN_READ_COMMITTED: str
BEGIN_YIELDING: str
IS_LOCKED: str
LOCK: str
LOCK_NOWAIT: str
TAKE_WRITE_LOCK: str
TOKEN_INSERT: str
TOKEN_FORGET: str

JOB_SQL: dict[str, str]
JOB_CHANGES: dict[str, list[str]]
JOB_SCHEMA: list[str]
LEASE_SCHEMA: list[str]
LEASE_HOLDER: str
MIGRATION_LEASE: str
MIGRATION_TTL: float
MIGRATION_WAIT_TIMEOUT: float
DUPLICATE_COLUMN: str
MAX_CLAIMING_CALLS: int
JOB_LOCK_TIMEOUT: float
REPEAT_TIMEOUT: float
MAX_REPEAT_PAUSE: float

@final
class Holder:
    """The state machine of a lease or a job. A call returns a copy in which the call has begun."""

    @staticmethod
    def of_lease(name: str, ttl: float) -> Holder: ...
    @staticmethod
    def of_job(
        name: str, times: tuple[float, float, float | None], counts: tuple[int, int, int | None]
    ) -> Holder:
        """`times` are ttl, backoff and timeout; `counts` are attempts, history and max_dead."""
    def acquired(self) -> tuple[int, int, int]:
        """The token of the lease, or the id of the job; the attempt; and the due time in ms."""
    def loss(self) -> str: ...
    def may_hold(self) -> bool: ...
    def guard(self) -> tuple[str, tuple[Any, ...], None]: ...
    def renewing_guard(self) -> tuple[str, tuple[Any, ...], None]: ...
    def store(self, stored: str | bytes | None) -> tuple[str, tuple[Any, ...], None]: ...
    def successor(self, id: int) -> Holder: ...
    def begin_acquire(self, timeout: float | None) -> None:
        """Begin the call in this holder itself, which may have a claim without a reply."""
    def check(self) -> Holder: ...
    def release(self, delay: float) -> Holder: ...
    def abandon(self) -> Holder: ...
    def end(
        self,
        ending: Literal["completion", "failure", "rejection", "interruption"],
        detail: str | bytes | None,
        is_in_doubt: bool | None = None,
    ) -> Holder:
        """End the attempt. `is_in_doubt` describes an earlier completion that had an error."""
    def action(self) -> tuple[Literal["run", "migrate", "wait", "pause", "finish"], Any]: ...
    def resume(self, changed_rows: int, row: tuple[Any, ...]) -> None: ...
    def recover(self, trouble: str) -> bool:
        """Take the kind of an error; False if the call ends with the error."""

@final
class Renewer:
    """Renews holds without the GIL, for as long as this object and the hold exist."""

    def __new__(cls, config: Config) -> Renewer: ...
    def hold(self, holder: Holder) -> Hold: ...

@final
class Hold:
    def is_held(self) -> bool: ...
    def is_lost(self) -> bool: ...
    def has_timed_out(self) -> bool: ...

def check_name(what: str, name: str) -> None: ...
def check_payload(size: int) -> None: ...
def millis(seconds: float) -> int: ...
def put_statement(key: str | None, rerun: bool) -> str: ...
def period_columns(every: float, offset: float) -> tuple[Any, ...]: ...
def plan_statement(row: tuple[Any, ...]) -> tuple[str, tuple[Any, ...], float | None] | None: ...
def cron_columns(cron: str, zone: str) -> tuple[Any, ...]: ...
def schema_trouble(message: str) -> Literal["no_jobs", "old_schema"] | None: ...
def token_finding(code: int | None, message: str) -> Literal["applied", "no_table", "other"]:
    """Why a statement on the table of idempotency tokens has failed."""

def token_pruning() -> tuple[int, int] | None:
    """The parameters of `TOKEN_FORGET`, if this transaction is one that removes old tokens."""

@final
class Backoff:
    """Random pauses, whose bound doubles from `first` to `longest` seconds."""

    def __new__(cls, first: float, longest: float) -> Backoff: ...
    def pause(self) -> float: ...

@final
class Retries:
    """The attempts of one transaction; an invalid argument is a ProgrammingError."""

    def __new__(cls, attempts: float, timeout: float, token: bytes | None) -> Retries: ...
    def pause_after(self, outcome: str | None, retry: str, commit: bool) -> float | None:
        """The seconds before the next attempt after such an error; None if there is none."""

@final
class Places:
    """The decisions of a pool. Connections are numbers; 0 is a place for a new one.

    A method that returns a list returns the idle connections that must be closed.
    """

    def __new__(cls, limits: tuple[float, float, float, float, float]) -> Places: ...
    @property
    def size(self) -> int: ...
    def lifetime(self) -> float:
        """The seconds after which a new session is renewed."""
    def ask(self) -> tuple[bool, int]:
        """True and a connection, or False and a ticket; PoolTimeoutError if too many wait."""
    def poll(self, ticket: int) -> int | None:
        """The connection for a ticket, if it is its turn."""
    def cancel(self, ticket: int) -> list[int]: ...
    def give_back(self, connection: int) -> list[int]: ...
    def release(self) -> None:
        """Free a place whose connection is gone."""
    def reserve_missing(self) -> int: ...
    def close_unused(self, expired: Sequence[int]) -> list[int]: ...
    def resize(self, limits: tuple[float, float, float, float, float]) -> list[int]: ...

@final
class Config:
    """Where to connect, parsed and checked; a bad target is a ProgrammingError."""

    def __new__(
        cls,
        target: str | Sequence[str | tuple[str, str]] | None,
        *,
        database: str | None = None,
        connect_timeout: float | None = None,
        tls: tuple[str | bytes | None, ...] | bool | None = None,
        statements: int = 0,
        max_rows: int | None = None,
        max_frame_bytes: int | None = None,
        max_buffered_bytes: int | None = None,
        redirect_policy: Callable[[str], bool] | None = None,
        consistency: str | None = None,
        max_staleness: float | None = None,
        leader_fallback: bool = False,
        name: str | None = None,
    ) -> Config:
        """`redirect_policy` is called before a connection to an address that a server has named."""
    @staticmethod
    def split_secret(target: str) -> tuple[str, str | None]:
        """A target for a command line, and the secret that it had."""
    def with_consistency(
        self,
        consistency: str,
        *,
        max_staleness: float | None = None,
        leader_fallback: bool = False,
    ) -> Config:
        """Return the same with another consistency level. Both share the log position."""
    def for_watch(self) -> Config:
        """Return the same for a live query, which must not stay with a node that is cut off."""
    def for_another_connection(self) -> Config:
        """Return the same for another connection of a framework. Both share the known leader."""
    def for_near_node(self) -> Config:
        """Return the same for a session with the node of this machine, at the level ``fresh``."""
    @property
    def is_beside_leader(self) -> bool:
        """Whether the near node is known to lead."""
    @property
    def wants_near_node(self) -> bool:
        """False if the near node leads, or has failed a moment ago."""
    def avoid_near_node(self) -> None:
        """Send the reads of all connections with this configuration to the leader for a while."""
    @property
    def consistency(self) -> Literal["leader", "linearizable", "local", "fresh"]: ...
    @property
    def hosts(self) -> list[str]: ...
    @property
    def database(self) -> str: ...
    @property
    def timeout(self) -> float: ...
    @property
    def has_default_timeout(self) -> bool: ...
    @property
    def connect_timeout(self) -> float: ...

def parse_cluster_yaml(text: bytes) -> list[tuple[int, str, int]]:
    """Parse go-dqlite's ``cluster.yaml`` into id, address and role; ValueError if it is invalid."""

def parse_duration(text: str) -> float:
    """Return the seconds of a duration in a URL, such as ``250ms``; ValueError if it is invalid."""

def code_name(code: int) -> str | None: ...
def code_names() -> dict[str, int]: ...
def dial(config: Config, timeout: float, given_up: Callable[[], bool] | None = None) -> Connection:
    """Find the leader and open the database, with the GIL released; `given_up` may end it."""

@final
class Dial:
    """The same in a thread without Python; `fileno` turns readable when `result` is there."""

    def __new__(cls, config: Config, timeout: float) -> Dial: ...
    def fileno(self) -> int: ...
    def result(self) -> Connection: ...
    def cancel(self) -> None: ...

@final
class Answer:
    """The future of a statement, awaited once.

    Its task goes on within the wake-up that brings the answer. Made by `Lane.submit`, or before
    for a statement that is sent later.
    """

    def __new__(cls, event_loop: _loop.Loop, trio: bool) -> Answer: ...
    def __await__(self) -> Generator[Any, None, Any]: ...
    def __iter__(self) -> Iterator[Any]: ...
    def __next__(self) -> Answer: ...
    @property
    def _asyncio_future_blocking(self) -> bool: ...
    @_asyncio_future_blocking.setter
    def _asyncio_future_blocking(self, blocking: bool) -> None: ...
    def get_loop(self) -> _loop.Loop: ...
    def add_done_callback(
        self, callback: Callable[[Any], object], *, context: Any = None
    ) -> None: ...
    def remove_done_callback(self, callback: Callable[[Any], object]) -> int: ...
    def cancel(self, msg: Any = None) -> bool: ...
    def done(self) -> bool: ...
    def cancelled(self) -> bool: ...
    def result(self) -> Any: ...
    def exception(self) -> BaseException | None: ...
    def set_result(self, value: Any) -> bool:
        """Settle it; False if it was settled or cancelled before."""
    def set_exception(self, error: BaseException) -> bool:
        """Do the same with an error."""

class _Place(Protocol):
    def done(self) -> bool: ...
    def set_result(self, result: None, /) -> None: ...

@final
class Lane:
    """Whose turn it is on a connection, and the short way of a statement through it."""

    def __new__(
        cls,
        blocks: ContextVar[tuple[object, ...]],
        delayed_commits: list[Any],
        decider: Decider,
        timeout: float | None,
    ) -> Lane:
        """The short way is closed whenever `delayed_commits` has an item."""
    def use(self, session: Connection | None, parked: Connection | None, is_open: bool) -> None:
        """Go on with these sessions, and open or close the short way."""
    def set_block(self, block: object | None) -> None:
        """Enter or leave a transaction block."""
    def is_inside(self) -> bool:
        """Whether the running task is in the block."""
    def take(self, inside: bool) -> bool:
        """Take a turn if it is free."""
    def queue(self, inside: bool, place: _Place) -> None:
        """Queue up; `place` is resolved when the turn is its owner's."""
    def give(self, inside: bool) -> None:
        """Pass a turn on."""
    def age(self) -> float:
        """Seconds since a statement went the short way."""
    def is_clean(self) -> bool:
        """Whether the session is open and nothing else is: nothing due, no transaction."""
    def submit(
        self,
        projection: Projection,
        sql: str,
        args: tuple[Any, ...],
        timeout: float | EllipsisType | None,
        answer: Answer | None = None,
    ) -> Answer | None:
        """Take the turn and send a statement; None if that is not possible at once.

        `answer` is what another task awaits already. Success passes the turn on, an error leaves it
        with the caller.
        """

@final
class Stream:
    """A result that is read while it comes.

    Reading stops while many rows wait here and nothing else is due on the connection.
    """

    @property
    def columns(self) -> list[str]: ...
    @property
    def tags(self) -> list[list[int]]:
        """Wire tags of the first row."""
    @property
    def done(self) -> bool:
        """Whether the last row has come."""
    @property
    def frames(self) -> int:
        """How many messages have come."""
    def prefetch(self, rows: int) -> None:
        """Let this many rows wait before reading stops."""
    def take(self) -> list[Any]:
        """The rows that wait; raises what ended the result when there are none."""
    def to_arrow(
        self, left: int, batch_rows: int, types: list[tuple[str, str]], whole: bool
    ) -> None:
        """Gather the last `left` rows that `take` gave, and all after them, as Arrow.

        In one table if `whole`, else batch by batch; `take` gives nothing from then on.
        """
    def take_arrow(self) -> ArrowTable | None:
        """What is ready: a batch, or the whole at the end; raises what ended the result."""

@final
class ArrowSchema:
    """Names and types of columns, for whatever knows ``__arrow_c_schema__``."""

    @property
    def names(self) -> list[str]: ...
    @property
    def types(self) -> list[str]:
        """The types in Arrow's words."""
    def __len__(self) -> int: ...
    def __arrow_c_schema__(self) -> Any: ...

@final
class ArrowTable:
    """Record batches in memory, for whatever knows ``__arrow_c_stream__``; read as often as wanted.

    The batches share their memory with those who read them.
    """

    @property
    def num_rows(self) -> int: ...
    @property
    def num_columns(self) -> int: ...
    @property
    def nbytes(self) -> int:
        """Bytes of memory, including what is allocated and unused."""
    @property
    def column_names(self) -> list[str]: ...
    @property
    def schema(self) -> ArrowSchema: ...
    def __len__(self) -> int: ...
    def __arrow_c_schema__(self) -> Any: ...
    def __arrow_c_stream__(self, requested_schema: Any = None) -> Any:
        """The batches as a PyCapsule; `requested_schema` is ignored."""

@final
class Encoded:
    """A set of parameters that is encoded already; `run_many` takes it, once."""

@final
class Loader:
    """Rows on their way into a table, several to a set of parameters.

    `source` is an iterable of sequences or dicts, or has ``__arrow_c_stream__``. The first row, or
    the schema, is read at once. Iterating gives the sets of a lot.
    """

    def __new__(cls, source: Any, strict: bool) -> Loader: ...
    @property
    def columns(self) -> list[str] | None:
        """Names of dicts and schemas."""
    @property
    def width(self) -> int:
        """Values of a row; 0 if there are no rows."""
    @property
    def taken(self) -> int:
        """Rows taken from the source so far."""
    def more(self) -> bool:
        """Whether there are rows that were not taken; looks for the next one."""
    def lot(self, rows_per_set: int, rows_max: int, bytes_max: int) -> Iterator[Encoded]:
        """Begin a lot of this many rows or bytes: sets of exactly `rows_per_set` rows."""
    def rest(self) -> tuple[Encoded, int] | None:
        """What a lot left that fills no set, and of how many rows it is."""
    def __iter__(self) -> Loader: ...
    def __next__(self) -> Encoded: ...

def arrow_stream(
    first: ArrowTable, pull: Callable[[], ArrowTable | None], close: Callable[[], object]
) -> Any:
    """A stream as a PyCapsule: `first`, then what `pull()` brings until that is None.

    The reader may be in any thread. `close()` is called once, when nobody reads on.
    """

_FunctionKind: TypeAlias = Literal[
    "scalar", "deterministic", "aggregate", "window", "collation", "authorizer"
]

@final
class Definitions:
    """The signatures of the functions of a connection. Sessions send them before a statement."""

    def set(self, kind: _FunctionKind, name: str, arguments: int, is_defined: bool) -> int:
        """Define or remove a function, and return its id. ProgrammingError if it is invalid."""

@final
class Connection:
    """One server session over one socket.

    Used from one event loop after `attach`, else blocking. Nothing is retried here.
    """

    @property
    def address(self) -> str: ...
    @property
    def closed(self) -> bool: ...
    @property
    def close_reason(self) -> str | None:
        """The reason that the server sent before it closed the connection."""
    def kill_error(self) -> SessionKilledError | None:
        """Return a new error if an administrator has ended the session during a transaction."""
    @property
    def foreign(self) -> bool:
        """This process was forked from the one that dialled."""
    @property
    def in_transaction(self) -> bool: ...
    @property
    def holds_write_lock(self) -> bool: ...
    @property
    def locks_rows(self) -> bool: ...
    def needs_whole_lock(self, sql: str) -> bool:
        """Return whether `sql` would keep the write lock, and so waits for all holders of rows."""
    def needs_write_lock(self, sql: str) -> bool:
        """Return whether `sql` is known to need the write lock, which the session lacks."""
    @property
    def has_barriers(self) -> bool:
        """The server can confirm that it leads before a statement: `barrier` may be true."""
    @property
    def has_receipts(self) -> bool:
        """The server reports the state of the session, and answers a `Doubt`."""
    def follow_leader(self, previous: Connection | None) -> list[str]:
        """Continue a terminated session, and keep what the next one needs; return the settings."""
    @property
    def lost_begin(self) -> str | None:
        """The BEGIN of a lost transaction in which nothing else has run."""
    @property
    def has_replies(self) -> bool:
        """Whether a result is unfinished, or the reply to a cancelled statement is missing."""
    def near_transaction(self) -> NearTransaction | None:
        """Return the transaction of a near session, or the one that a lost session carried.

        A near session adds the evidence for a move during its next statement, the ROLLBACK.
        """
    def carry(self, transaction: NearTransaction) -> bool:
        """Continue a transaction with the next statement. Return False if the session has ended."""
    def begin_with_next(self, begin: str) -> bool:
        """Let a BEGIN travel with the next statement. False if it must be sent alone."""
    @property
    def has_only_begun(self) -> bool:
        """Whether the node has answered no statement of the open transaction but its BEGIN."""
    def delay_savepoint(self, projection: Projection, sql: str) -> Any:
        """Let a SAVEPOINT travel with the next statement; return its result, or else None."""
    def settings(self) -> list[str]:
        """Return the PRAGMAs that the program has set since `follow_leader`, and the inherited."""
    @property
    def has_temporary_objects(self) -> bool: ...
    def forget_temporary_objects(self) -> None:
        """Take note that a query has found none. For servers without receipts."""
    def check_functions(self) -> None:
        """Raise NotSupportedError if the server cannot call functions of the client."""
    def use_functions(self, definitions: Definitions, callee: object) -> None:
        """Pass the calls of the server to a `dqlite._core.functions.Callee`."""
    @property
    def doubtful(self) -> bool:
        """The transaction may have been rolled back; only a ROLLBACK settles it."""
    @property
    def aborted(self) -> bool | None:
        """Whether the last failure has aborted the transaction; None if the server did not say."""
    @property
    def draining(self) -> bool: ...
    @property
    def in_use(self) -> bool:
        """Whether a synchronous call is using the socket."""
    def attach(self, event_loop: _loop.Loop, selector: _loop.Selector) -> None:
        """Register with the running loop; from then on the connection belongs to it."""
    def submit(
        self,
        projection: Projection,
        sql: str,
        args: tuple[Any, ...],
        timeout: float | None,
        *,
        barrier: bool = False,
    ) -> Answer | None:
        """Send a statement; None if the session is closed or draining and nothing was sent."""
    def submit_many(
        self, projection: Projection, sql: str, sets: Iterable[Any], timeout: float | None
    ) -> _loop.Pending | None:
        """Prepare a statement once and run it with each set, pipelined in a bounded window.

        The future gets the number of rows changed (a `Result` if the projection takes one), or what
        the projection makes of the rows of RETURNING. After an error nothing more is sent.
        """
    def limit_replies(self, bytes: int) -> None:
        """Believe replies of at most this many bytes; a larger one is a ProtocolError."""
    def forget(self, future: Answer | _loop.Pending) -> bool:
        """Give a statement up; False if it was answered.

        A server that can is told to end it. Its reply is dropped when it comes, or the session if
        it does not.
        """
    def more(self, stream: Stream) -> _loop.Pending | None:
        """Read on for a stream; None if something waits already."""
    def wait_more(self, stream: Stream, timeout: float | None) -> None:
        """Do the same and wait, with the GIL released."""
    def leave(self, stream: Stream) -> None: ...
    def leave_all(self) -> None: ...
    def drained(self) -> _loop.Pending:
        """Resolves when no forgotten reply is due any more, or the session is closed."""
    def run(
        self,
        projection: Projection,
        sql: str,
        args: tuple[Any, ...],
        timeout: float | None,
        *,
        barrier: bool = False,
    ) -> Any:
        """Send a statement and wait for its reply with the GIL released."""
    def run_many(
        self, projection: Projection, sql: str, sets: Iterable[Any], timeout: float | None
    ) -> Any:
        """Do what `submit_many` does and wait, with the GIL released."""
    def staleness(self, timeout: float | None) -> float | None:
        """Return how old the next answer may be, in seconds; None if the node does not know."""
    def interrupt(self) -> None:
        """Have the sync statement that waits, else the next, end with StatementTimeoutError."""
    def forgive(self) -> None: ...
    def terminate(self) -> None:
        """Drop the socket at once; what is due fails as lost. Any thread; idempotent."""

@final
class Admin:
    """Blocking cluster administration: one dialled connection to the leader per call."""

    def __new__(
        cls, config: Config, timeout: float, given_up: Callable[[], bool] | None = None
    ) -> Admin:
        """`given_up` is called during each wait; the call ends if it returns true."""
    @property
    def hosts(self) -> list[str]: ...
    def leader(self) -> tuple[int, str]: ...
    def cluster(self) -> list[tuple[int, str, int]]: ...
    def add(self, node_id: int, address: str, role: int, force: bool) -> None: ...
    def assign(self, node_id: int, role: int) -> None: ...
    def remove(self, node_id: int, force: bool = False) -> None: ...
    def transfer(self, node_id: int) -> None: ...
    def describe(self, address: str | None) -> tuple[int, int]: ...
    def set_weight(self, weight: int, address: str | None) -> None: ...
    def databases(self, address: str | None) -> list[tuple[str, int]]: ...
    def sessions(self, address: str | None) -> list[dict[str, Any]]: ...
    def drop_database(self, name: str) -> bool: ...
    def copy_database(self, source: str, name: str, replace: bool) -> None: ...
    def dump(self, database: str, address: str | None = None) -> dict[str, bytes]: ...
    def dump_to(self, database: str, directory: str | PathLike[str]) -> None:
        """Write the leader's files to ``copy.db`` and ``copy.db-wal`` in `directory`."""

    @staticmethod
    def clear_unused_space(file: str | PathLike[str]) -> None:
        """Overwrite the deleted rows in a copy of a database."""

@final
class Node:
    """A supervised child process; see `dqlite.Node`."""

    def __new__(
        cls, address: str, data_dir: str, options: str, is_embedded: bool = False
    ) -> Node: ...
    def start(self, timeout: float) -> None: ...
    def wait_ready(self, timeout: float, survives: int = 0) -> None:
        """Wait until the node is ready and the cluster survives the loss of `survives` nodes."""
    def stop(self, timeout: float) -> tuple[bool, str | None, float, bool, str]: ...
    def handover(self, timeout: float, roles: bool) -> tuple[bool, str | None]: ...
    def leave(self, timeout: float) -> None: ...
    def status(self, timeout: float) -> str: ...
    def explain(self, timeout: float) -> str: ...
    def reload_tls(self, timeout: float) -> None: ...
    def set(self, options: str, timeout: float) -> None: ...
    def events(self) -> NodeEvents: ...
    def log_lines(self) -> LogLines:
        """Return the lines of the log from now on; all lines if called before `start`.

        An earlier reader gets no further lines.
        """
    def after_fork(self) -> None: ...
    @property
    def id(self) -> int: ...
    @property
    def data_dir(self) -> str: ...
    @property
    def is_running(self) -> bool: ...
    @property
    def state(self) -> str: ...
    @property
    def role(self) -> str | None: ...
    @property
    def leader(self) -> tuple[int, str] | None: ...
    @property
    def is_leader(self) -> bool: ...
    @property
    def members(self) -> list[str]: ...
    @property
    def pid(self) -> int | None: ...
    @property
    def restarts(self) -> int: ...
    @property
    def engine(self) -> tuple[str, str, str | None] | None: ...
    @property
    def socket_path(self) -> str | None: ...
    @property
    def url(self) -> str: ...

@final
class LogLines:
    """The lines of a node's log. Of more than 1024 unread lines the newest are lost."""

    def next(self, timeout: float) -> tuple[str, str] | None:
        """Level and text of the next line, or None after the timeout; at the end EOFError."""
    def take_missed(self) -> int:
        """Return how many lines were lost since the last call."""

@final
class NodeEvents:
    """What happens to a node from now on."""

    def next(self, timeout: float) -> str | None:
        """The next event as JSON, or None if there is none in time; at the end EOFError."""

def find_place(
    members: str, data_dir: str | os.PathLike[str], options: str, is_command: bool
) -> tuple[str | None, str | None]:
    """The address of this machine's node, and why this program does not run that node."""

def single_address(data_dir: str | os.PathLike[str]) -> str:
    """The address of a node without a list of members."""

def sleep_if_exiting() -> None:
    """Never return if another thread has begun the exit of the interpreter."""

def stored_address(data_dir: str | os.PathLike[str]) -> str | None:
    """The address of the node whose data is in this directory, if this user can read it."""

def stop_nodes(nodes: Sequence[Node], timeout: float) -> None:
    """Stop nodes side by side, without a Python thread."""

HANDSHAKE: bytes
"""The word with which a client starts."""

def wire_decode(
    capture: bytes, direction: str
) -> list[tuple[int, str, int, dict[str, Any], str | None]]:
    """The messages of a capture: offset, name, schema, fields, error."""

def wire_encode(message: str, schema: int | None, fields: dict[str, Any]) -> bytes:
    """The bytes of one message."""

def wire_trace(capture: bytes, direction: str, rows: int) -> str:
    """A capture as readable text."""
