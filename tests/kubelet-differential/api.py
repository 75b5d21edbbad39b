"""A small client for the core group of the Kubernetes API."""

import http.client
import json
import threading
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from testbed.commands import Failure
from testbed.kubeconfig import read_kubeconfig

Json = dict[str, Any]
REQUEST_TIMEOUT_S = 120


class Api:
    """Has one connection for each thread."""

    def __init__(self, kubeconfig: Path) -> None:
        url, self.tls = read_kubeconfig(kubeconfig)
        self.address = urlsplit(url).netloc
        self.local = threading.local()

    def send(self, method: str, path: str, body: Json | None = None, patch_type: str = "merge") -> Json:
        if not hasattr(self.local, "connection"):
            self.local.connection = http.client.HTTPSConnection(self.address, context=self.tls, timeout=REQUEST_TIMEOUT_S)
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
