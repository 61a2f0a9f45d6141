"""Copies of a whole database. Python's own ``sqlite3`` opens the files."""

from __future__ import annotations

import errno
import os
import sqlite3
import tempfile
from collections.abc import Callable, Generator, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any, Final, TypeAlias

from dqlite import _native, exceptions
from dqlite._core.backup import dump
from dqlite._core.backup.database_files import DatabaseFiles, is_missing

BackupTarget: TypeAlias = sqlite3.Connection | str | os.PathLike[str]

# The place of two bytes in the file header that name the journal: 2 is WAL, 1 is none.
_VERSIONS: Final = 18
# Lines that asyncio fetches at once.
_BATCH_CHARS: Final = 1 << 20
_SIGNATURE: Final[str | None] = getattr(sqlite3.Connection.iterdump, "__text_signature__", None)


def backup(
    files: DatabaseFiles,
    target: BackupTarget,
    *,
    pages: int,
    progress: Callable[[int, int, int], object] | None,
    name: str,
    sleep: float,
) -> None:
    """Implement `Connection.backup`."""
    if isinstance(target, sqlite3.Connection):
        with _folder() as folder, _opened(_fetch_clean(files, name, folder)) as source:
            source.backup(target, pages=pages, progress=progress, sleep=sleep)
        return
    place = Path(target)
    # The finished file can only be renamed within its file system.
    with _folder(place.parent) as folder:
        new = folder / "new.db"
        new.touch(mode=0o600)
        file = _fetch_clean(files, name, folder)
        with _opened(file) as source, closing(sqlite3.connect(new)) as copy:
            source.backup(copy, pages=pages, progress=progress, sleep=sleep)
        _refuse_journal(place)
        # SQLite has synced the content.
        new.replace(place)
        _sync(place.parent)


def serialize(files: DatabaseFiles, name: str) -> bytes:
    """Implement `Connection.serialize`."""
    with _folder() as folder:
        return _fetch_clean(files, name, folder).read_bytes()


def iterdump(files: DatabaseFiles, name_filter: str | None) -> Iterator[str]:
    """Implement `Connection.iterdump`."""
    options: dict[str, Any] = {}
    if name_filter is not None:
        if "filter" not in (_SIGNATURE or ""):
            text = "iterdump(filter=...): this Python's sqlite3 has no such option (3.13 has)"
            raise exceptions.NotSupportedError(text)
        options["filter"] = name_filter
    return _lines(files, options)


def next_lines(lines: Iterator[str]) -> list[str]:
    """Return some of the next lines; none at the end."""
    batch: list[str] = []
    chars = 0
    for line in lines:
        batch.append(line)
        chars += len(line)
        if chars >= _BATCH_CHARS:
            break
    return batch


def _lines(files: DatabaseFiles, options: dict[str, Any]) -> Iterator[str]:
    with _folder() as folder:
        if not options:
            yield from dump.dump(_fetch(files, "main", folder))
            return
        with _opened(_fetch(files, "main", folder)) as source:
            yield from source.iterdump(**options)


@contextmanager
def _folder(parent: Path | None = None) -> Generator[Path]:
    """Create a directory for copies, which only this user can read."""
    with tempfile.TemporaryDirectory(prefix=".dqlite-", dir=parent) as folder:
        yield Path(folder)


@contextmanager
def _opened(file: Path) -> Generator[sqlite3.Connection]:
    # With asyncio, each batch of lines is read in another thread.
    with closing(sqlite3.connect(file, check_same_thread=False)) as source:
        yield source


def _fetch_clean(files: DatabaseFiles, name: str, folder: Path) -> Path:
    """Fetch the committed state as one file, without deleted rows."""
    file = _fetch(files, name, folder)
    if _log(file).exists():
        with closing(sqlite3.connect(file)) as source:
            source.execute("PRAGMA journal_mode = DELETE")

    _native.Admin.clear_unused_space(file)
    return file


def _fetch(files: DatabaseFiles, name: str, folder: Path) -> Path:
    """Fetch the file and its WAL. Without a WAL, the file is marked as one that has none."""
    if name != "main":
        text = f"there is no attached database {name!r}: only main can be copied"
        raise exceptions.OperationalError(text, outcome="not_sent")

    file = folder / "copy.db"
    try:
        files.dump_to(folder)
    except exceptions.Error as error:
        if not (files.exists_when_opened and is_missing(error)):
            raise
        file.touch(mode=0o600)
        with closing(sqlite3.connect(file)) as empty:
            empty.execute("VACUUM")  # writes the first page

    log = _log(file)
    if log.exists() and not log.stat().st_size:
        log.unlink()
    if not log.exists() and file.stat().st_size:
        with file.open("r+b") as header:
            header.seek(_VERSIONS)
            header.write(b"\1\1")
    return file


def _refuse_journal(file: Path) -> None:
    """Raise if a WAL or a journal is beside `file`. It may hold commits, so it is not removed."""
    for journal in _log(file), file.with_name(f"{file.name}-journal"):
        if journal.exists() and journal.stat().st_size:
            text = (
                f"{journal} belongs to another database, and SQLite would apply it to the new "
                "file; choose another name, or remove it"
            )
            raise exceptions.OperationalError(text, outcome="refused")


def _sync(directory: Path) -> None:
    """Write the names of a directory to the disk, unless its file system cannot."""
    try:
        descriptor = os.open(directory, os.O_RDONLY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)
    except OSError as error:
        if error.errno not in (errno.EINVAL, errno.EACCES):
            raise


def _log(file: Path) -> Path:
    return file.with_name(f"{file.name}-wal")
