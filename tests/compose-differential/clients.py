"""What clients see at published ports, from the machine itself and from its neighbour."""

import re
import socket
from dataclasses import dataclass

import host

# Waiting is the only way to see that a datagram gets no answer, so that limit is short.
TCP_TIMEOUT_SECONDS, UDP_TIMEOUT_SECONDS = 20, 3
MAX_ANSWER_BYTES = 4096


@dataclass(frozen=True)
class Request:
    port: int
    # Bytes, as Latin-1. The default is an HTTP request, and the server has to close the connection after its answer.
    send: str = "GET / HTTP/1.0\r\n\r\n"
    udp: bool = False
    # Enough requests to get an answer from each replica.
    times: int = 1

    def answer(self, from_lan: bool = False) -> str:
        kind = socket.SOCK_DGRAM if self.udp else socket.SOCK_STREAM
        with host.neighbour_socket(kind) if from_lan else socket.socket(type=kind) as client:
            client.settimeout(UDP_TIMEOUT_SECONDS if self.udp else TCP_TIMEOUT_SECONDS)
            try:
                client.connect((host.ADDRESS if from_lan else "127.0.0.1", self.port))
                client.sendall(self.send.encode("latin-1"))
                return readable(client.recv(MAX_ANSWER_BYTES) if self.udp else client.makefile("rb").read(MAX_ANSWER_BYTES))
            except OSError as error:
                # The kernel limits the rate of the ICMP messages that refuse datagrams.
                if self.udp or isinstance(error, TimeoutError):
                    return "no answer"
                return "refused" if isinstance(error, ConnectionRefusedError) else f"failed: {error.strerror}"

    def answers(self, from_lan: bool, services: dict[str, str]) -> str:
        """The distinct answers. Addresses differ between the tools, so each is replaced by its owner; `services` has those of services."""

        def owner(match: re.Match[str]) -> str:
            address = match.group()
            if address.startswith("127."):
                return "<loopback>"
            if address == host.NEIGHBOUR:
                return "<neighbour>"
            if address in services:
                return f"<{services[address]}>"
            return "<machine>" if host.is_own_address(address) else "<unknown address>"

        distinct = {self.answer(from_lan) for _ in range(self.times)}
        return " | ".join(sorted(re.sub(r"\d+\.\d+\.\d+\.\d+", owner, answer) for answer in distinct))


def readable(answer: bytes) -> str:
    """The printable words, without the headers of an HTTP response."""
    answer = re.sub(rb"(?s)^HTTP/1\.[01] (\d+).*?\r\n\r\n", rb"\1 ", answer)
    return b" ".join(re.findall(rb"[!-~]+", answer)).decode() or "closed"
