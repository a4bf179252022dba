"""Resolves wiki.office.test on UDP port 53 of the address in the first argument."""

import socket
import sys

HEADER_BYTES = 12
# The name, type A and class IN.
KNOWN_QUESTION = b"\4wiki\6office\4test\0\0\1\0\1"
# A pointer to the question's name, type A, class IN, a TTL of 0, and the address.
RECORD = b"\xc0\x0c\0\1\0\1\0\0\0\0\0\4" + socket.inet_aton("10.89.128.11")

server = socket.socket(type=socket.SOCK_DGRAM)
server.bind((sys.argv[1], 53))
while True:
    query, client = server.recvfrom(4096)
    question = query[HEADER_BYTES : query.index(0, HEADER_BYTES) + 5]
    records = [RECORD] if question.lower() == KNOWN_QUESTION else []
    header = query[:2] + b"\x81\x80\0\1\0" + bytes([len(records)]) + b"\0\0\0\0"
    server.sendto(header + question + b"".join(records), client)
