"""Reads what a running container has got from /proc and the cgroups, so that nothing depends on exec."""

import os
import re
import stat
from collections.abc import Iterator
from pathlib import Path

from api import Json
from testbed.commands import Failure, run

Facts = Iterator[tuple[str, object]]
STATUS_FIELDS = ("Umask", "Uid", "Gid", "Groups", "CapInh", "CapPrm", "CapEff", "CapBnd", "CapAmb", "NoNewPrivs", "Seccomp")
CGROUP_FILES = (
    "cpu.shares", "cpu.cfs_quota_us", "cpu.cfs_period_us", "cpuset.cpus", "memory.limit_in_bytes", "memory.memsw.limit_in_bytes",
    "memory.soft_limit_in_bytes", "memory.swappiness", "pids.max", "devices.list",
    "cpu.weight", "cpu.max", "memory.max", "memory.min", "memory.low", "memory.high", "memory.swap.max", "memory.oom.group",
)  # fmt: skip
SYSCTLS = (
    "kernel/hostname", "kernel/domainname", "kernel/shm_rmid_forced", "net/ipv4/ip_local_port_range",
    "net/ipv4/ip_unprivileged_port_start", "net/ipv4/ping_group_range", "net/ipv4/tcp_syncookies",
)  # fmt: skip
NODE_FILES = ("/etc/hosts", "/etc/hostname", "/etc/resolv.conf")


def find(container_id: str) -> Path:
    """Returns the folder of the container's first process. Ids do not wrap around in the test's new PID namespace."""
    for pid in sorted(int(name) for name in os.listdir("/proc") if name.isdigit()):
        try:
            if container_id.partition("://")[2] in Path(f"/proc/{pid}/cgroup").read_text():
                return Path(f"/proc/{pid}")
        except OSError:
            continue
    raise Failure("a running container has no process")


def identity(process: Path) -> Facts:
    fields = dict(line.split(":", 1) for line in (process / "status").read_text().splitlines())
    for field in STATUS_FIELDS:
        yield f"process {field}", " ".join(fields[field].split())
    yield "process is PID 1", fields["NSpid"].split()[-1] == "1"
    yield "process command", (process / "cmdline").read_text().split("\0")[:-1]
    yield "process directory", os.readlink(process / "cwd")
    yield "process stdin", re.sub(r"\d+", "N", os.readlink(process / "fd/0"))
    yield "process oom_score_adj", (process / "oom_score_adj").read_text().strip()
    for line in (process / "limits").read_text().splitlines()[1:]:
        yield f"rlimit {line[:26].strip()}", " ".join(line[26:].split()[:2])
    for variable in (process / "environ").read_text().split("\0")[:-1]:
        name, _, value = variable.partition("=")
        yield f"env {name}", value
    for kind in ("cgroup", "ipc", "pid", "user", "uts"):
        yield f"namespace {kind} is the host's", os.readlink(process / "ns" / kind) == os.readlink(f"/proc/self/ns/{kind}")
    values = run("nsenter", "--target", process.name, "--net", "--uts", "--ipc", "cat", *(f"/proc/sys/{name}" for name in SYSCTLS))
    for name, value in zip(SYSCTLS, values.splitlines(), strict=True):
        yield f"sysctl {name}", value


def cgroups(process: Path) -> Facts:
    for line in (process / "cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        folder = Path("/sys/fs/cgroup", controllers, path.lstrip("/"))
        if "memory" in controllers or (folder / "memory.max").exists():
            yield "cgroup path", path.removeprefix("/kubelet")
        for level, level_folder in (("container", folder), ("pod", folder.parent)):
            for file in (level_folder / name for name in CGROUP_FILES):
                if file.exists():
                    yield f"cgroup {level} {file.name}", ", ".join(sorted(file.read_text().splitlines()))


def mounts(process: Path, host_paths: list[str]) -> Facts:
    for line in (process / "mountinfo").read_text().splitlines():
        head, _, tail = line.partition(" - ")
        _, _, _, _, target, options, *propagation = head.split()
        kind, *_, super_options = tail.split()
        # Each node has other mounts below a folder of the host.
        if any(target.startswith(f"{path}/") for path in host_paths):
            continue
        size = re.findall(r"size=\d+k", super_options)
        # scripts/lib/machines/init.sh keeps the nodes' files in a tmpfs of this size.
        if size == [f"size={16 * 1024 * 1024}k"]:
            kind, size = "disk", []
        # Only newer versions of runc give a size to the read-only tmpfs that masks a directory.
        if size == ["size=4k"] and target.startswith(("/proc/", "/sys/")):
            size = []
        yield f"mount {target}", " ".join([kind, options, *size, *(flag.partition(":")[0] for flag in propagation)])


def describe(file: Path) -> str:
    info = file.lstat()
    link = f" -> {os.readlink(file)}" if stat.S_ISLNK(info.st_mode) else ""
    return f"{stat.filemode(info.st_mode)} {info.st_uid}:{info.st_gid}{link}"


def tree(root: Path, path: str) -> Facts:
    file = root / path.lstrip("/")
    yield f"file {path}", describe(file)
    if file.is_symlink():
        return
    if file.is_dir():
        for name in os.listdir(file):
            yield from tree(root, f"{path}/{name}")
    elif file.is_file():
        yield f"content {path}", file.read_text()


def observe(container_id: str, container: Json, spec: Json) -> Facts:
    process = find(container_id)
    root = process / "root"
    host_volumes = {volume["name"] for volume in spec.get("volumes", ()) if "hostPath" in volume}
    paths = {mount["mountPath"].rstrip("/"): mount["name"] in host_volumes for mount in container.get("volumeMounts", ())}
    yield from identity(process)
    yield from cgroups(process)
    yield from mounts(process, [path for path, is_host in paths.items() if is_host])
    for path in (*NODE_FILES, *(path for path, is_host in paths.items() if not is_host)):
        yield from tree(root, path)
    for name in os.listdir(root / "dev"):
        yield f"file /dev/{name}", describe(root / "dev" / name)
