"""Installs the drill's cluster, with HTTPS, backups, notifications and an image for its pods."""

import hashlib
import io
import json
import shutil
import tarfile
from collections.abc import Iterable
from pathlib import Path

from testbed.cluster import NET, Cluster

# The name shop.example.com leads to the first address, which Ingresses share.
POOL = f"{NET}.10,{NET}.30"


def tar_of(files: dict[str, bytes], links: Iterable[tuple[str, str]] = ()) -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size, entry.mode = len(content), 0o755
            archive.addfile(entry, io.BytesIO(content))
        for name, target in links:
            entry = tarfile.TarInfo(name)
            entry.type, entry.linkname = tarfile.SYMTYPE, target
            archive.addfile(entry)
    return buffer.getvalue()


def busybox_image(tag: str) -> bytes:
    """An archive in the format of `docker save`, with Debian's static busybox."""
    applets = ["cat", "dd", "httpd", "rm", "sh", "sleep", "tail", "touch"]
    layer = tar_of({"bin/busybox": Path(shutil.which("busybox")).read_bytes()}, [(f"bin/{it}", "busybox") for it in applets])
    layers = {"type": "layers", "diff_ids": ["sha256:" + hashlib.sha256(layer).hexdigest()]}
    config = {"architecture": "amd64", "os": "linux", "config": {"Env": ["PATH=/bin"]}, "rootfs": layers}
    manifest = [{"Config": "config.json", "RepoTags": [tag], "Layers": ["layer.tar"]}]
    return tar_of({"layer.tar": layer, "config.json": json.dumps(config).encode(), "manifest.json": json.dumps(manifest).encode()})


def load_image(cluster: Cluster, tag: str) -> None:
    archive = cluster.folder / f"{tag.replace(':', '-')}.tar"
    archive.write_bytes(busybox_image(tag))
    cluster.sh(f"kontiki image load {archive}")


def install(cluster: Cluster, webhook: str) -> None:
    cluster.install_machines(f"backup.interval=1m address-pool={POOL} certificate-issuer=https://acme.example.com:14000/dir")
    load_image(cluster, "busybox:1")
    cluster.sh(f"kontiki config set notify.to={webhook} notify.log-lines=true")
