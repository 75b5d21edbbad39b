"""An HTTP server at port 8000 that answers with its edit and version, and with the addresses that it sees."""

import os
import signal
import socketserver
from http.server import BaseHTTPRequestHandler
from pathlib import Path

VERSION = Path("/app/version").read_text().strip()


class Handler(BaseHTTPRequestHandler):
    def text(self) -> str:
        text = f"{os.environ.get('EDIT')} version {VERSION} at {self.connection.getsockname()[0]} for {self.client_address[0]}"
        forwarded = self.headers["X-Forwarded-For"]
        return f"{text} on behalf of {forwarded}" if forwarded else text

    def do_GET(self) -> None:
        body = self.text().encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


def serve(handler: type[Handler]) -> None:
    signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
    socketserver.ThreadingTCPServer.allow_reuse_address = True
    socketserver.ThreadingTCPServer(("", 8000), handler).serve_forever()


if __name__ == "__main__":
    serve(Handler)
