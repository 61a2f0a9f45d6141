"""A DNS server whose records the tests set."""

from __future__ import annotations

import socket
import socketserver
import struct

from runtime import GATEWAY

HEADER_BYTES = 12
TYPE_A, CLASS_IN = 1, 1
ANSWER, NO_SUCH_NAME = 0x8580, 0x8583
NAME_OF_THE_QUESTION = 0xC000 | HEADER_BYTES


class Names(socketserver.UDPServer):
    """`records` has the IP address of each host. A domain has those of all its hosts."""

    def __init__(self):
        super().__init__((GATEWAY, 53), _Query)
        self.records = {}

    def resolve(self, name):
        records = self.records.copy().items()
        return [ip for host, ip in records if name in {host, host.partition(".")[2]}]


class _Query(socketserver.BaseRequestHandler):
    def handle(self):
        packet, reply = self.request
        labels, at = [], HEADER_BYTES
        while length := packet[at]:
            labels.append(packet[at + 1 : at + 1 + length].decode().lower())
            at += 1 + length
        found = self.server.resolve(".".join(labels))
        answers = found if struct.unpack_from("!H", packet, at + 1) == (TYPE_A,) else []
        counts = struct.pack("!5H", ANSWER if found else NO_SUCH_NAME, 1, len(answers), 0, 0)
        record = struct.pack("!3HIH", NAME_OF_THE_QUESTION, TYPE_A, CLASS_IN, 0, 4)
        records = b"".join(record + socket.inet_aton(ip) for ip in answers)
        question = packet[HEADER_BYTES : at + 5]
        reply.sendto(packet[:2] + counts + question + records, self.client_address)
