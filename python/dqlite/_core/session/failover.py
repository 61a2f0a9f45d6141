"""Takes the steps of the decider: opens the next session, and asks it for a lost reply."""

from __future__ import annotations

from copy import copy
from typing import Any, Final, TypeAlias

from dqlite import _native, exceptions
from dqlite._core.options import deadline_after, seconds_left
from dqlite._core.session import session_setup
from dqlite._core.session.session_setup import lost_in_set_up
from dqlite._core.session.session_state import RUN, UNSENT, SessionState, applying_settings

Setback: TypeAlias = tuple[str, int, str, str, str]
"""An error: ``"failure"``, ``"loss"`` or ``"other"``; its code, message, outcome and advice."""
Step: TypeAlias = tuple[str, Any]
"""A step and its argument. ``dqlite_client::internal::decider::Step`` explains each."""

_CLOSED: Final[Setback] = ("loss", 0, "", "not_sent", "elsewhere")
"""A session was found closed before anything was sent."""
_FOREIGN: Final[Setback] = ("other", 0, "", "unknown", "no")
_NEW_SESSION_STEPS: Final = frozenset({"open", "begin_again", "carry", "ask", "adopt"})
_IN_DOUBT: Final = "; the statement may have run"


class Search:
    """What the steps of a call have produced since the loss of its session."""

    def __init__(
        self,
        call: _native.Call,
        deadline: float | None,
        first: exceptions.Error | None = None,
        statement: tuple[_native.Projection, str] = (RUN, ""),
    ) -> None:
        """Start after `statement` has failed with `first`, or before any statement."""
        self.call = call
        self.deadline = deadline
        self.first = first
        self.projection, self.sql = statement
        is_unknown = first is not None and first.outcome is exceptions.Outcome.UNKNOWN
        self.in_doubt = first if is_unknown else None
        """The error of a write that may have committed. No other error may replace it."""
        self.new: _native.Connection | None = None
        self.reply: Any = None
        self.last: exceptions.Error | None = None
        """The error of the last step, if that has failed."""

    def close(self) -> None:
        """Close the new session, unless it was adopted."""
        if self.new is not None:
            self.new.terminate()
            self.new = None

    def setback_of(self, step: Step, error: exceptions.Error) -> Setback:
        """Return what the decider needs to know of the error of a step."""
        # `on_connect` can raise any error, also the loss of another connection.
        has_survived = step[0] == "open" and self.new is not None and not self.new.closed
        return _FOREIGN if has_survived or error is self.first else _setback(error)

    def answer(self) -> Any:
        """Return the reply that the lost session has not delivered, or raise it."""
        if self.last is not None:
            raise self.last
        return self.reply

    def error(self, step: Step) -> exceptions.Error:
        """Return the error of a call that ends with this step."""
        name, argument = step
        if name == "absent" and self.in_doubt is not None:
            return refusal(self.in_doubt, argument)
        if name == "committed" and self.in_doubt is not None:
            text = f"{self.in_doubt.message.removesuffix(_IN_DOUBT)}; {argument}"
            self.in_doubt.message, self.in_doubt.args = text, (text,)
            return self.in_doubt

        error = self.in_doubt or self.last or self.first
        assert error is not None  # noqa: S101 - a statement or a step has failed
        if argument == "transaction" and error.retryable:
            error.retry = "transaction"
        return error


async def ready(core: SessionState, deadline: float | None) -> _native.Connection:
    """Return a session that can run a statement, or raise."""
    core.check()
    core.has_failed_commit = False

    while True:
        if core.session is not None:
            await core.drain(core.session, deadline)
        if core.session is None or core.session.closed:
            await _reconnect(core, deadline)
        core.failover.report_lost_objects(core.decider)

        session = core.session
        assert session is not None  # noqa: S101 - it was adopted
        if not core.has_new_busy_timeout or await _send_busy_timeout(core, session, deadline):
            return session


def decide(core: SessionState, call: _native.Call, error: exceptions.Error, sql: str) -> Step:
    """Return the step after the failure of a statement on the current session."""
    return core.decider.request_failed(
        call,
        core.session,
        sql,
        _setback(error),
        is_broken=core.broken,
        reconnect=core.options.reconnect,
    )


async def _reconnect(core: SessionState, deadline: float | None) -> None:
    """Open the first session, or replace a closed one."""
    core.check()  # the session may have ended during the wait for abandoned replies
    search = Search(_native.Call(seconds_left(deadline), 0.0), deadline)
    step = core.decider.request_failed(
        search.call, core.session, None, _CLOSED, is_broken=False, reconnect=True
    )

    step = await take_steps(core, search, step)
    if step[0] != "send":
        raise core.must_roll_back() if search.last is None else search.error(step)


async def take_steps(core: SessionState, search: Search, step: Step) -> Step:
    """Take the steps that concern a new session, and return the one that follows them."""
    had_transaction = core.in_transaction
    try:
        while step[0] in _NEW_SESSION_STEPS:
            try:
                await _take_step(core, search, step)
            except exceptions.Error as error:
                search.last = error
                step = core.decider.step_failed(search.call, search.setback_of(step, error))
            else:
                step = core.decider.step_succeeded(search.call)
    except BaseException:
        if search.in_doubt is not None:
            core.abandoned(search.sql)
        elif had_transaction:
            # A cancelled BEGIN counts as the end of a transaction, but this one is ours.
            core.mark(broken=True)
        raise
    finally:
        search.close()
    return step


async def _take_step(core: SessionState, search: Search, step: Step) -> None:
    name, argument = step
    if name == "open":
        await _open_next(core, search, argument)
        return

    new = search.new
    assert new is not None  # noqa: S101 - "open" has succeeded
    if name == "begin_again":
        barrier = core.options.consistency == "linearizable"
        with applying_settings():
            await session_setup.send_first(core, new, argument, search.deadline, barrier=barrier)
    elif name == "carry":
        if not new.carry(argument):
            raise lost_in_set_up(new)
    elif name == "ask":
        await _ask(core, search, new, argument)
    else:
        # A connection that was closed meanwhile still gets the reply to its write.
        search.new = None
        core.adopt(new)
        if core.closed:
            new.terminate()


async def _open_next(core: SessionState, search: Search, pause: float) -> None:
    search.close()
    search.last = None
    if core.session is not None:
        core.session.terminate()

    if pause:
        await core.sleep(pause)
    if search.first is not None:
        core.check_interrupt(search.first)
    if core.closed:
        core.check()

    search.new = await core.dial(
        core.options.config, session_setup.connect_seconds(core, search.deadline)
    )
    await session_setup.set_up(core, search.new, search.deadline, search.in_doubt)


async def _ask(
    core: SessionState, search: Search, new: _native.Connection, doubt: _native.Doubt
) -> None:
    deadline = search.deadline or deadline_after(core.options.config.connect_timeout)
    search.reply = await core.send(new, search.projection, search.sql, (doubt,), deadline)
    if search.reply is UNSENT:
        raise lost_in_set_up(new)


async def _send_busy_timeout(
    core: SessionState, session: _native.Connection, deadline: float | None
) -> bool:
    """Return False if the session was lost. The next one gets the timeout with its options."""
    core.has_new_busy_timeout = False
    try:
        await core.send(session, RUN, core.options.busy_timeout_setting(), (), deadline)
    except exceptions.Error as error:
        if session.closed and _setback(error)[0] != "other":
            return False
        # A local session refuses all settings, and so may the client's authorizer.
        if error.sqlite_errorname not in {"SQLITE_READONLY", "SQLITE_AUTH"}:
            raise
    return True


def _setback(error: exceptions.Error) -> Setback:
    """Return what the decider needs to know of an error."""
    if isinstance(error, exceptions.StatementTimeoutError | exceptions.NoLeaderError):
        cause = "other"
    elif error.code is not None:
        cause = "failure"
    elif isinstance(error, exceptions.ConnectionFailedError):
        cause = "loss" if error.stage in {"lost", "closed"} else "other"
    else:
        cause = "loss" if isinstance(error, exceptions.OutcomeUnknownError) else "other"

    # A program's callback can raise an error with any attributes.
    code = max(error.code or 0, 0)
    outcome = error.outcome or exceptions.Outcome.UNKNOWN
    return cause, code, error.raw_message or "", outcome.value, error.retry


def refusal(first: exceptions.Error, retry: exceptions.Retry) -> exceptions.Error:
    """Correct the error of a write that has certainly not committed; return the one to raise."""
    text = (
        f"the session with {first.address} was lost before the answer came; "
        "the next leader has confirmed that nothing was committed"
    )

    # The first error becomes the `__context__` of the result, and programs search that chain.
    first.message, first.args = text, (text,)
    first.outcome, first.retry = exceptions.Outcome.REFUSED, retry

    error = copy(first)
    if isinstance(first, exceptions.AmbiguousCommitError):
        # Programs take that class for an unknown outcome. This is the class that any other
        # statement of the transaction would have got.
        error = exceptions.ConnectionFailedError(
            text, first.code, address=first.address, stage="lost", outcome="refused", retry=retry
        )
    error.__context__, error.__suppress_context__ = first, True
    return error
