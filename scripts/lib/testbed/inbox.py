"""A webhook server that receives a cluster's notifications and heartbeats."""

import json
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any


class Inbox:
    """Records each message with its time of arrival under the key `time`, and the time of each heartbeat."""

    def __init__(self, address: str) -> None:
        messages: list[dict[str, Any]] = []
        heartbeats: list[float] = []
        self.messages = messages
        self.heartbeats = heartbeats

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                message = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
                message["time"] = time.monotonic()
                print(f"  {time.strftime('%T')} {message['status']}: {message['title']}")
                messages.append(message)
                self.send_response(204)
                self.end_headers()

            def do_GET(self) -> None:
                heartbeats.append(time.monotonic())
                self.send_response(204)
                self.end_headers()

            def log_message(self, format: str, *args: Any) -> None:
                pass

        server = ThreadingHTTPServer((address, 0), Handler)
        self.url = f"http://{address}:{server.server_port}/"
        threading.Thread(target=server.serve_forever, daemon=True).start()

    def take(self) -> list[dict[str, Any]]:
        """Returns the messages so far, and forgets them."""
        taken = self.messages[:]
        del self.messages[: len(taken)]
        return taken
