"""Opens a stream to a node and asks it for the leader, on asyncio."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final, TypeAlias

from dqlite import wire
from dqlite.exceptions import ConnectionFailedError, ProtocolError

Streams: TypeAlias = tuple[asyncio.StreamReader, asyncio.StreamWriter]

DialFunc: TypeAlias = Callable[[str], Awaitable[Streams]]
"""Opens a stream to ``host:port``."""

_CHUNK: Final = 64 * 1024


async def open_stream(dial: DialFunc, address: str, timeout: float) -> Streams:
    """Return a stream to a node; ConnectionFailedError if that fails."""
    try:
        return await asyncio.wait_for(dial(address), timeout)
    except (TimeoutError, asyncio.TimeoutError) as error:
        text = f"Connection to {address} timed out (dial_timeout={timeout}s)"
        raise ConnectionFailedError(text, address=address, stage="dial") from error
    except OSError as error:
        text = f"Failed to connect to {address}: {error}"
        raise ConnectionFailedError(text, address=address, stage="dial") from error


async def ask_leader(
    dial: DialFunc,
    address: str,
    timeout: float,
) -> tuple[int, str]:
    """Return id and address of the leader that a node reports; the address may be empty."""
    reader, writer = await open_stream(dial, address, timeout)
    try:
        return await asyncio.wait_for(_request_leader(reader, writer), timeout)
    except (TimeoutError, asyncio.TimeoutError) as error:
        text = f"Handshake with {address} timed out"
        raise ConnectionFailedError(text, address=address, stage="handshake") from error
    except (OSError, ProtocolError) as error:
        text = f"Failed to connect to {address}: {error}"
        raise ConnectionFailedError(text, address=address, stage="handshake") from error
    finally:
        writer.close()


async def _request_leader(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> tuple[int, str]:
    writer.write(wire.HANDSHAKE + wire.encode("LEADER"))
    await writer.drain()
    reply = b""
    while chunk := await reader.read(_CHUNK):
        reply += chunk
        for message in wire.decode(reply, "replies"):
            if message.error is None:
                return int(message.fields.get("id", 0)), str(message.fields.get("address", ""))
    text = "connection closed by server"
    raise ConnectionResetError(text)
