"""Reads the kubeconfig of `kontiki up`, for suites that send requests to the API without kubectl."""

import base64
import ssl
import tempfile
from pathlib import Path

import yaml  # type: ignore[import-untyped]


def read_kubeconfig(path: Path) -> tuple[str, ssl.SSLContext]:
    """Returns the server's URL, and a TLS context with the cluster's CA and the user's certificate."""
    config = yaml.safe_load(path.read_text())
    cluster = config["clusters"][0]["cluster"]
    user = config["users"][0]["user"]
    tls = ssl.create_default_context(cadata=base64.b64decode(cluster["certificate-authority-data"]).decode())
    # The ssl module loads a client certificate only from a file.
    with tempfile.NamedTemporaryFile() as identity:
        identity.write(b"\n".join(base64.b64decode(user[f"client-{part}-data"]) for part in ("certificate", "key")))
        identity.flush()
        tls.load_cert_chain(identity.name)
    return cluster["server"], tls
