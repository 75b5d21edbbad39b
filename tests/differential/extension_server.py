"""An HTTPS server on loopback that plays webhooks and aggregated API servers, and the certificates for it."""

import base64
import contextlib
import http.server
import json
import secrets
import ssl
import subprocess
import threading
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import urlsplit

SERVER = ("subjectAltName=IP:127.0.0.1", "extendedKeyUsage=serverAuth")
CA = ("basicConstraints=critical,CA:TRUE",)
P256 = ("ec", "-pkeyopt", "ec_paramgen_curve:P-256")


@dataclass(frozen=True)
class Reply:
    """`body` is sent as it is if it is bytes, and otherwise as JSON."""

    body: object = b""
    code: int = 200
    headers: dict = field(default_factory=lambda: {"Content-Type": "application/json"})


@dataclass(frozen=True)
class Certificate:
    file: Path
    key: Path

    @property
    def pem(self):
        return self.file.read_bytes()


def issue(folder, extensions, issuer=None, *, days=2, key_type=P256, digest="sha256"):
    """A certificate with these extensions. It is self-signed if it has no issuer, and has expired if `days` is negative."""
    name = secrets.token_hex(8)
    certificate = Certificate(folder / f"{name}.crt", folder / f"{name}.key")
    extensions_file = folder / f"{name}.ext"
    extensions_file.write_text("\n".join(extensions))
    request = ["openssl", "req", "-newkey", *key_type, "-nodes", "-subj", f"/CN={name}", "-keyout", certificate.key]
    csr = subprocess.run(request, check=True, capture_output=True).stdout
    signer = ["-CA", issuer.file, "-CAkey", issuer.key] if issuer else ["-signkey", certificate.key]
    signing = ["openssl", "x509", "-req", "-days", str(days), f"-{digest}", "-extfile", extensions_file, "-out", certificate.file]
    subprocess.run([*signing, *signer], input=csr, check=True, capture_output=True)
    return certificate


def encoded(data):
    return base64.b64encode(data).decode()


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def respond(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        answer = self.server.routes.get(urlsplit(self.path).path)
        reply = answer(json.loads(body) if body else None) if answer else Reply(code=404)
        content = reply.body if isinstance(reply.body, bytes) else json.dumps(reply.body).encode()
        self.send_response(reply.code)
        for name, value in (reply.headers | {"Content-Length": len(content)}).items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(content)

    do_GET = do_POST = respond

    def log_message(self, *_):
        pass


class Server(http.server.ThreadingHTTPServer):
    """`routes` maps a path to a function from the request's JSON to a `Reply`."""

    def __init__(self, chain):
        super().__init__(("127.0.0.1", 0), Handler)
        self.routes = {}
        chain_file = chain[0].file.with_suffix(".chain")
        chain_file.write_bytes(b"".join(certificate.pem for certificate in chain))
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        # Some cases have weak keys and signatures on purpose.
        tls.set_ciphers("DEFAULT:@SECLEVEL=0")
        tls.load_cert_chain(chain_file, chain[0].key)
        self.socket = tls.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)

    def add(self, answer, bundle):
        """Serves `answer` at a new path, and returns the `clientConfig` for it."""
        path = f"/{len(self.routes)}"
        self.routes[path] = answer
        return {"url": f"https://127.0.0.1:{self.server_port}{path}", "caBundle": encoded(bundle)}

    def handle_error(self, *_):
        """Clients that refuse the certificate hang up, which is no error of the test."""


@contextlib.contextmanager
def serving(*chain):
    with Server(chain) as server:
        threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.1}, daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()
