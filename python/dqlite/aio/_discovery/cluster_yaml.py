"""Reads and writes go-dqlite's ``cluster.yaml``: a list of ``ID``, ``Address`` and ``Role``."""

from __future__ import annotations

import contextlib
import os
import tempfile
from collections.abc import Iterable
from pathlib import Path
from typing import Final, TypeAlias

from dqlite import _native, exceptions

Entry: TypeAlias = tuple[int, str, int]
"""Id, address and role of a node."""

MAX_BYTES: Final = 1 << 20


def read(path: Path) -> list[Entry]:
    """Return the nodes of the file, none if it does not exist; ClusterError if it is invalid."""
    try:
        with path.open("rb") as file:
            content = file.read(MAX_BYTES + 1)  # a pipe or a device reports no size
    except FileNotFoundError:
        return []
    except OSError as error:
        raise invalid(path, f"cannot be read: {error}") from error
    if len(content) > MAX_BYTES:
        raise invalid(path, f"exceeds {MAX_BYTES} bytes")
    try:
        entries = _native.parse_cluster_yaml(content)
    except ValueError as error:
        raise invalid(path, f"is not a list of nodes: {error}") from error
    for node_id, address, _ in entries:
        if not node_id:
            raise invalid(path, f"has no ID for the node {address}")
    return entries


def write(path: Path, nodes: Iterable[Entry]) -> None:
    """Replace the whole file atomically; only its owner may read it."""
    text = "".join(_rendered(*node) for node in nodes)
    with tempfile.NamedTemporaryFile("w", encoding="utf-8", dir=path.parent, delete=False) as file:
        try:
            file.write(text or "[]\n")
            file.flush()
            os.fsync(file.fileno())
            file.close()  # Windows renames no open file
            Path(file.name).replace(path)
        except BaseException:
            with contextlib.suppress(OSError):
                file.close()
            Path(file.name).unlink(missing_ok=True)
            raise


def _rendered(node_id: int, address: str, role: int) -> str:
    quote = "'" if address.startswith(("[", "@")) else ""  # these begin other values in YAML
    return f"- Address: {quote}{address}{quote}\n  ID: {node_id}\n  Role: {role}\n"


def invalid(path: Path, reason: str) -> exceptions.ClusterError:
    """Return the error for an invalid file."""
    return exceptions.ClusterError(f"YamlNodeStore: {path} {reason}")
