"""A small client of the API, and helpers for commands and waiting."""

import base64
import http.client
import json
import ssl
import subprocess
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar
from urllib.parse import urlsplit

import yaml

Json = dict[str, Any]
T = TypeVar("T")
WAIT_SECONDS = 120


class Failure(Exception):
    """A step of the test has failed."""


def run(*command: object, stdin: str = "") -> str:
    words = [str(word) for word in command]
    try:
        result = subprocess.run(words, input=stdin, capture_output=True, text=True, timeout=WAIT_SECONDS, check=False)
    except subprocess.TimeoutExpired as error:
        raise Failure(str(error)) from error
    if result.returncode:
        raise Failure(f"`{' '.join(words)}` failed: {(result.stderr or result.stdout).strip()}")
    return result.stdout


def wait_for(condition: Callable[[], T | None], what: str, seconds: float = WAIT_SECONDS, interval: float = 0.4) -> T:
    """Returns the first true result. A `Failure` counts as false."""
    deadline, cause = time.monotonic() + seconds, ""
    while time.monotonic() < deadline:
        try:
            if result := condition():
                return result
        except Failure as error:
            cause = f": {error}"
        time.sleep(interval)
    raise Failure(f"waited {seconds} s for {what}{cause}")


class Api:
    """Has one connection for each thread."""

    def __init__(self, kubeconfig: Path) -> None:
        config = yaml.safe_load(kubeconfig.read_text())
        cluster, user = config["clusters"][0]["cluster"], config["users"][0]["user"]
        self.address = urlsplit(cluster["server"]).netloc
        self.tls = ssl.create_default_context(cadata=base64.b64decode(cluster["certificate-authority-data"]).decode())
        identity = kubeconfig.with_name("identity.pem")
        identity.write_bytes(b"\n".join(base64.b64decode(user[f"client-{part}-data"]) for part in ("certificate", "key")))
        self.tls.load_cert_chain(identity)
        self.local = threading.local()

    def send(self, method: str, path: str, body: Json | None = None, patch_type: str = "merge") -> Json:
        if not hasattr(self.local, "connection"):
            self.local.connection = http.client.HTTPSConnection(self.address, context=self.tls, timeout=WAIT_SECONDS)
        connection = self.local.connection
        content_type = f"application/{patch_type}-patch+json" if method == "PATCH" else "application/json"
        try:
            connection.request(method, f"/api/v1/{path}", body and json.dumps(body), {"Content-Type": content_type})
            response = connection.getresponse()
            text = response.read()
        except (OSError, http.client.HTTPException) as error:
            connection.close()
            raise Failure(f"{method} {path} failed: {error}") from error
        if response.status >= 400:
            raise Failure(f"{method} {path} failed: {text.decode()}")
        return json.loads(text)

    def get(self, path: str) -> Json:
        return self.send("GET", path)


def has_condition(pod_or_node: Json, name: str) -> bool:
    return any(it["type"] == name and it["status"] == "True" for it in pod_or_node["status"].get("conditions", ()))


def is_ready(pod_or_node: Json) -> bool:
    return has_condition(pod_or_node, "Ready")
