"""An installed cluster of three servers and two workers, with HTTPS, backups and notifications."""

import hashlib
import io
import json
import re
import shutil
import subprocess
import tarfile
import time
from pathlib import Path

NET = "192.0.2"
SERVERS = ["server-1", "server-2", "server-3"]
WORKERS = ["worker-1", "worker-2"]
# The name shop.example.com leads to the first address, which Ingresses share.
POOL = f"{NET}.10,{NET}.30"
TIMEOUT_S = 300


def until(what, condition, timeout_s=TIMEOUT_S):
    """Polls the condition until it returns something true, and returns that."""
    deadline = time.monotonic() + timeout_s
    while not (result := condition()):
        assert time.monotonic() < deadline, f"timed out after {timeout_s} s waiting until {what}"
        time.sleep(0.5)
    return result


def run(command, stdin=None, check=True):
    done = subprocess.run(command, input=stdin or "", capture_output=True, text=True, timeout=2 * TIMEOUT_S, check=False)
    assert done.returncode == 0 or not check, f"`{command[-1]}` failed:\n{done.stdout}{done.stderr}"
    return done.stdout


def tar_of(files, links=()):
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


def busybox_image(tag):
    """An archive in the format of `docker save`, with Debian's static busybox."""
    applets = ["cat", "dd", "httpd", "rm", "sh", "sleep", "tail", "touch"]
    layer = tar_of({"bin/busybox": Path(shutil.which("busybox")).read_bytes()}, [(f"bin/{it}", "busybox") for it in applets])
    layers = {"type": "layers", "diff_ids": ["sha256:" + hashlib.sha256(layer).hexdigest()]}
    config = {"architecture": "amd64", "os": "linux", "config": {"Env": ["PATH=/bin"]}, "rootfs": layers}
    manifest = [{"Config": "config.json", "RepoTags": [tag], "Layers": ["layer.tar"]}]
    return tar_of({"layer.tar": layer, "config.json": json.dumps(config).encode(), "manifest.json": json.dumps(manifest).encode()})


class Cluster:
    def __init__(self, folder, init_pids):
        self.folder, self.init_pids = Path(folder), init_pids

    def as_root(self, machine, script, check=True):
        return run(["nsenter", "--target", self.init_pids[machine], "--all", "bash", "-ec", script], check=check)

    def sh(self, script, stdin=None, machine="client", check=True):
        """Runs a script as the user, by default on the machine that is not part of the cluster."""
        enter = ["nsenter", "--target", self.init_pids[machine], "--all", self.folder / "machine.sh", "run"]
        return run([*enter, "bash", "-ec", script], stdin, check)

    def apply(self, namespace, *objects):
        items = [{"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace}}, *objects]
        self.sh(f"kubectl apply -n {namespace} -f -", json.dumps({"apiVersion": "v1", "kind": "List", "items": items}))

    def load_image(self, tag):
        archive = self.folder / f"{tag.replace(':', '-')}.tar"
        archive.write_bytes(busybox_image(tag))
        self.sh(f"kontiki image load {archive}")

    def leader(self):
        members = json.loads(self.sh("kontiki member list --json"))
        return next(it["name"] for it in members if it["leader"])

    def findings(self):
        return json.loads(self.sh("kubectl get --raw /findings"))["findings"]

    def join(self, machine, role, flags, administrator):
        printed = self.sh(f"kontiki token create --role {role}", machine=administrator)
        self.sh(f"{re.search('echo .*kontiki install .*', printed)[0]} {flags}", machine=machine)

    def install_machines(self, settings):
        first = SERVERS[0]
        for machine in self.init_pids:
            self.sh(f"sudo sh install.sh {self.folder}/release", machine=machine)
        for machine in SERVERS:
            self.sh(f"""echo 'virtual-ip = "{NET}.9"' >server.toml""", machine=machine)
        self.sh("sudo kontiki install server --config server.toml", machine=first)
        for role, machines, flags in [("server", SERVERS[1:], "--config server.toml"), ("node", sorted(self.init_pids.keys() & WORKERS), "")]:
            for machine in machines:
                self.join(machine, role, flags, first)
        self.sh("mkdir .kube; cat >.kube/config", self.sh("kubectl config view --raw --flatten", machine=first))
        self.sh("age-keygen -o backup.key")
        self.sh(f"kontiki config set backup.to=/mnt/backups backup.recipients=$(age-keygen -y backup.key) backup.volumes=true {settings}")

    def install(self, webhook):
        self.install_machines(f"backup.interval=1m address-pool={POOL} certificate-issuer=https://acme.example.com:14000/dir")
        self.load_image("busybox:1")
        self.sh(f"kontiki config set notify.to={webhook} notify.log-lines=true")
