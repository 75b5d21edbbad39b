"""The receiver of the cluster's webhook."""

import json
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Inbox:
    """Keeps all messages, each with the further key `time`, and the times of the heartbeats."""

    def __init__(self, address):
        messages = self.messages = []
        heartbeats = self.heartbeats = []

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self):
                message = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
                message["time"] = time.monotonic()
                print(f"  {time.strftime('%T')} {message['status']}: {message['title']}")
                messages.append(message)
                self.send_response(204)
                self.end_headers()

            def do_GET(self):
                heartbeats.append(time.monotonic())
                self.send_response(204)
                self.end_headers()

            def log_message(self, *_):
                pass

        server = ThreadingHTTPServer((address, 0), Handler)
        self.url = f"http://{address}:{server.server_port}/"
        threading.Thread(target=server.serve_forever, daemon=True).start()

    def take(self):
        """Returns the messages so far, and forgets them."""
        taken = self.messages[:]
        del self.messages[: len(taken)]
        return taken
