# pyright: basic
"""Gives a request the state that it had before its first run."""

from __future__ import annotations

import io
from collections.abc import Iterator
from itertools import chain
from tempfile import SpooledTemporaryFile
from typing import IO, Any

from django.conf import settings

from dqlite.django import _private
from dqlite.django._attempt import forbid_retry


class SavedRequest:
    """The attributes and the body of a request."""

    def __init__(self, request: Any) -> None:
        """Save the request, and begin to keep what is read of its body."""
        self._request = request

        stream = _private.body_stream(request)
        if stream is not None:
            # WSGI gives the body only once. ASGI has stored it already.
            if not _is_seekable(stream):
                stream = _RecordedStream(stream)
            self._position = stream.tell()
            _private.set_body_stream(request, _KeptOpen(stream))

        # Django's stream has taken the methods of the input already, so it bypasses this proxy.
        if "wsgi.input" in request.META:
            request.META["wsgi.input"] = _UnrecordedInput(request.META["wsgi.input"])

        self._attributes = dict(vars(request))
        self._meta = dict(request.META)
        self._files = _private.parsed_files(request)

    def can_restore(self) -> bool:
        """Return False if a run has closed an upload that an outer middleware has parsed."""
        return not any(upload.closed for upload in _uploads(self._files))

    def restore(self) -> None:
        """Undo what a run has done to the request.

        Middleware and views keep objects there, such as the user. If the first run has subtracted
        5 from the balance of that object, the second run must not subtract 5 more.
        """
        if self._files is None:
            for upload in _uploads(_private.parsed_files(self._request)):
                upload.close()

        attributes = vars(self._request)
        attributes.clear()
        attributes.update(self._attributes)
        self._request.META.clear()
        self._request.META.update(self._meta)

        # `_body` is read again, because a middleware may have replaced it with the decoded body.
        stream = _private.body_stream(self._request)
        if stream is not None:
            stream.seek(self._position)

        # An outer middleware may have parsed the form.
        for upload in _uploads(self._files):
            upload.seek(0)


def _is_seekable(stream: Any) -> bool:
    # The temporary file has no `seekable` in Python 3.10, and a middleware's stream may have none.
    if isinstance(stream, SpooledTemporaryFile):
        return True
    return hasattr(stream, "seekable") and stream.seekable()


def _uploads(files: Any) -> list[Any]:
    # The REST framework stores a plain dictionary without files in the request, too.
    if not files:
        return []
    return list(chain.from_iterable(uploads for _, uploads in files.lists()))


class _StreamProxy:
    """Passes each use on to a stream."""

    def __init__(self, source: Any) -> None:
        self._source = source

    def __getattr__(self, name: str) -> Any:
        # `copy` looks for special methods before the object has its source.
        if name.startswith("__"):
            raise AttributeError(name)
        return getattr(self._use(), name)

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._use())

    def __next__(self) -> bytes:
        return next(self._use())

    def _use(self) -> Any:
        return self._source


class _KeptOpen(_StreamProxy):
    """A stream that stays open for the next run. Django closes it after reading the whole body."""

    def close(self) -> None:
        pass


class _UnrecordedInput(_StreamProxy):
    """The input of the WSGI server. What a run takes from it, the next run would miss."""

    def _use(self) -> Any:
        forbid_retry()
        return self._source


class _RecordedStream(io.IOBase):
    """Reads a stream, and can return to a part that it has read."""

    def __init__(self, source: IO[bytes]) -> None:
        self._source = source
        # A size of 0 would mean that the copy never moves to a file.
        max_bytes = max(settings.FILE_UPLOAD_MAX_MEMORY_SIZE, 1)
        self._copy = SpooledTemporaryFile(  # noqa: SIM115 - `close` closes it
            max_bytes, dir=settings.FILE_UPLOAD_TEMP_DIR
        )

    def read(self, size: int | None = -1, /) -> bytes:
        if size is None or size < 0:
            return self._copy.read() + self._record(self._source.read())

        data = self._copy.read(size)
        if len(data) == size:
            return data
        return data + self._record(self._source.read(size - len(data)))

    def readline(self, size: int | None = -1, /) -> bytes:
        limit = -1 if size is None else size
        line = self._copy.readline(limit)
        if line.endswith(b"\n") or len(line) == limit:
            return line
        rest = -1 if limit < 0 else limit - len(line)
        return line + self._record(self._source.readline(rest))

    def seek(self, offset: int, whence: int = io.SEEK_SET, /) -> int:
        """Move within the copy. `seekable` stays false, or Django would take its end for a size."""
        return self._copy.seek(offset, whence)

    def close(self) -> None:
        self._copy.close()
        super().close()

    def _record(self, data: bytes) -> bytes:
        self._copy.write(data)
        return data
