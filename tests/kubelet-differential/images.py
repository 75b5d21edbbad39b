"""Builds the test's images from the machine's static busybox, in the format of `docker save`."""

import hashlib
import io
import json
import tarfile
from pathlib import Path

from api import Json
from testbed.commands import run

BUSYBOX = Path("/bin/busybox")
REPOSITORY = "example.test/busybox"
# Sleeps until SIGTERM, and serves HTTP on the ports in its arguments.
PROGRAM = """#!/bin/sh
trap 'exit 0' TERM
for port; do nc -ll -p "$port" -e /bin/respond & done
sleep 100000 &
wait $!
"""
# Records the head of a request in /record, if that is mounted. The path chooses the response.
RESPOND = r"""#!/bin/sh
head=
while IFS= read -r line; do
    head="$head$line|"
    [ ${#line} -gt 1 ] || break
done
[ -z "$head" ] || [ ! -d /record ] || echo "$head" >>/record/requests
case $head in
    'GET /fail'*) status='500 Internal Server Error' ;;
    'GET /redirect'*) status='302 Found\r\nLocation: /target' ;;
    *) status='200 OK' ;;
esac
printf "HTTP/1.1 $status\r\nContent-Length: 4\r\nConnection: close\r\n\r\nbody"
"""
FILES = {
    "bin/program": PROGRAM,
    "bin/respond": RESPOND,
    "etc/passwd": "root:x:0:0::/root:/bin/sh\napp:x:1000:1000::/home/app:/bin/sh\nnobody:x:65534:65534::/:/bin/false\n",
    "etc/group": "root:x:0:\nwheel:x:10:root\napp:x:1000:\nextra:x:2000:app\nnogroup:x:65534:\n",
}
# The images' configs, by tag.
CONFIGS: dict[str, Json] = {
    "plain": {"Cmd": ["program"]},
    "second": {"Cmd": ["program"], "Env": ["PATH=/bin", "VERSION=2"]},
    "exits": {"Cmd": ["true"]},
    "pause": {"Cmd": ["sleep", "100000"]},
    "configured": {
        "Entrypoint": ["program"],
        "Cmd": ["8080"],
        "Env": ["PATH=/bin", "FROM_IMAGE=image", "OVERRIDDEN=image"],
        "User": "app",
        "WorkingDir": "/tmp",
        "StopSignal": "SIGUSR1",
        "Volumes": {"/data": {}},
    },
}


def add(archive: tarfile.TarFile, name: str, content: bytes = b"", **attributes: object) -> None:
    entry = tarfile.TarInfo(name)
    entry.size = len(content)
    for attribute, value in attributes.items():
        setattr(entry, attribute, value)
    archive.addfile(entry, io.BytesIO(content))


def build_layer() -> bytes:
    layer = io.BytesIO()
    with tarfile.open(fileobj=layer, mode="w") as archive:
        for folder, mode in {"bin": 0o755, "etc": 0o755, "root": 0o700, "tmp": 0o1777}.items():
            add(archive, folder, type=tarfile.DIRTYPE, mode=mode)
        add(archive, "bin/busybox", BUSYBOX.read_bytes(), mode=0o755)
        for applet in sorted(set(run(BUSYBOX, "--list").split()) - {"busybox"}):
            add(archive, f"bin/{applet}", type=tarfile.SYMTYPE, linkname="busybox")
        for name, text in FILES.items():
            add(archive, name, text.encode(), mode=0o755 if name.startswith("bin/") else 0o644)
    return layer.getvalue()


def write(path: Path) -> None:
    layer, manifest = build_layer(), []
    rootfs = {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]}
    architecture = run("dpkg", "--print-architecture").strip()
    with tarfile.open(path, "w") as archive:
        add(archive, "layer.tar", layer)
        for tag, config in CONFIGS.items():
            image = {"architecture": architecture, "os": "linux", "rootfs": rootfs, "config": {"Env": ["PATH=/bin"]} | config}
            add(archive, f"{tag}.json", json.dumps(image).encode())
            manifest.append({"Config": f"{tag}.json", "RepoTags": [f"{REPOSITORY}:{tag}"], "Layers": ["layer.tar"]})
        add(archive, "manifest.json", json.dumps(manifest).encode())
