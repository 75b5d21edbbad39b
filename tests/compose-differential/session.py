"""One project on one tool: a fresh copy of its folder, the commands that run there, and the facts that can be observed."""

import contextlib
import shlex
import shutil
import signal
import subprocess
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor

import host
import projects
from containers import Container
from projects import Project
from testbed.commands import TIMEOUT_S, Failure, run
from testbed.local import LOGS, WORK
from testbed.waiting import retry_until
from tools import Tool

Facts = dict[str, str]
MAX_CONCURRENT_PROBES = 12


class Session:
    def __init__(self, project: Project, tool: Tool, name: str) -> None:
        """`name` is that of the copy's folder, and so of the Compose project."""
        self.project, self.tool, self.name = project, tool, name
        self.folder = WORK / "projects" / name
        self.log = LOGS / f"{name} on {tool.name}.log"
        # All that `up` has printed.
        self.notes = ""
        self.watcher: subprocess.Popen[bytes] | None = None
        # What the latest call of `observe` has found.
        self.containers: list[Container] = []
        # Of the earlier steps: when each container was last started, and the last addresses of each service.
        self.started_at: dict[str, str] = {}
        self.addresses: dict[str, set[str]] = {}
        shutil.copytree(projects.COMMON, self.folder)
        shutil.copytree(projects.FOLDER / project.name, self.folder, dirs_exist_ok=True)
        # No build finds the layers of another session in the cache.
        self.save("app/session", str(self.log))

    def close(self) -> None:
        """Removes the project and its built images, also after a failure."""
        with contextlib.suppress(Failure):
            self.stop_watching()
        with contextlib.suppress(Failure):
            self.compose("down --volumes")
        for service in self.addresses:
            with contextlib.suppress(Failure):
                run("docker", "rmi", "--force", "--no-prune", f"{self.name}-{service}")
        shutil.rmtree(self.folder)

    def save(self, file: str, text: str) -> None:
        (self.folder / file).write_text(text)

    def write_log(self, text: str) -> None:
        with self.log.open("a") as log:
            print(text, file=log)

    def execute(self, arguments: str) -> subprocess.CompletedProcess[str]:
        command = [*self.tool.command(self.name), *shlex.split(arguments)]
        try:
            return subprocess.run(command, cwd=self.folder, input="", capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
        except subprocess.TimeoutExpired as error:
            raise Failure(f"`{arguments}` has not ended after {error.timeout} s: {error.stderr!r}") from error

    def compose(self, arguments: str) -> Facts:
        result = self.execute(arguments)
        self.write_log(f"$ {arguments}\n{result.stdout}{result.stderr}exit code {result.returncode}")
        facts = {f"`{arguments}`": f"exits with {result.returncode}"}
        if arguments.startswith("up "):
            self.notes += result.stdout + result.stderr
        elif arguments.startswith(("run ", "exec ")):
            facts[f"output of `{arguments}`"] = repr(result.stdout)
        return facts

    def start_watching(self) -> None:
        """The tools' messages differ, so a file that arrives in the container shows that the watch has begun."""
        with self.log.open("ab") as log:
            command = [*self.tool.command(self.name), "watch"]
            self.watcher = subprocess.Popen(command, cwd=self.folder, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

        def has_begun() -> bool:
            subjects = [container for container in self.tool.running(self.name) if container.service == self.project.subject]
            if any(container.path("/site/began").exists() for container in subjects):
                return True
            # An earlier file would be built into the image.
            if subjects:
                self.save("site/began", "saved")
            return False

        retry_until("`watch` copies a file", has_begun, interval_s=1)

    def stop_watching(self) -> Facts:
        watcher, self.watcher = self.watcher, None
        if not watcher:
            return {}
        watcher.send_signal(signal.SIGINT)
        try:
            return {"`watch`": f"exits with {watcher.wait(TIMEOUT_S)}"}
        except subprocess.TimeoutExpired as error:
            watcher.kill()
            raise Failure("`watch` has not ended after SIGINT") from error

    def folders(self, container: Container) -> list[str]:
        return ["/tmp", *self.project.folders.get(container.service, [])]

    def current_addresses(self) -> dict[str, set[str]]:
        addresses: dict[str, set[str]] = defaultdict(set)
        for container in self.containers:
            addresses[container.service] |= container.addresses
        return dict(addresses)

    def observe(self, with_address: bool) -> Facts:
        """Raises `Failure` or `OSError` if a container ends meanwhile."""
        project = self.project
        self.containers = self.tool.running(self.name)
        addresses = self.current_addresses()
        # Of services that share a network namespace, the first in the alphabet gives the name.
        owners = {address: service for service in sorted(addresses, reverse=True) for address in addresses[service]}
        peers = {service: (port, addresses[service]) for service, port in project.listens.items() if service in addresses}
        peers["the neighbour"] = (host.NEIGHBOUR_PORT, {host.NEIGHBOUR})
        # A service has a value for each of its containers.
        values: dict[str, list[str]] = defaultdict(list)
        with ThreadPoolExecutor(MAX_CONCURRENT_PROBES) as pool:
            states = pool.submit(self.states)
            views = pool.map(lambda container: container.look_around(project.listens | project.names, peers), self.containers)
            for name, request in project.requests.items():
                values[f"{name} from localhost"].append(request.answers(False, owners))
                values[f"{name} from the LAN"].append(request.answers(True, owners))
            for service, state in states.result():
                values[f"{service}: state"].append(state)
            for container, view in zip(self.containers, views, strict=True):
                marks = {f"files in {folder}": container.marks(folder) for folder in self.folders(container)}
                for key, value in (view | marks | {"container": self.history(container)}).items():
                    values[f"{container.service}: {key}"].append(value)
        for name in project.files:
            file = self.folder / name
            values[f"file {name}"].append(" ".join(file.read_text().split()) if file.exists() else "missing")
        # Docker hands out the lowest free address, so it only keeps one for certain while no other container starts or stops.
        if with_address:
            is_kept = addresses.get(project.subject) == self.addresses.get(project.subject)
            values[f"{project.subject}: address"].append("kept" if is_kept else "changed")
        return {fact: " | ".join(sorted(each)) for fact, each in values.items()}

    def states(self) -> list[tuple[str, str]]:
        result = self.execute(self.tool.ps_arguments())
        if result.returncode:
            raise Failure(f"`ps` failed: {result.stderr.strip()}")
        # Docker Compose creates all containers before it starts any, so a failed `up` leaves some that have never run.
        return [(service, state) for service, state in self.tool.states(result.stdout) if state != "created"]

    def history(self, container: Container) -> str:
        if container.id not in self.started_at:
            return "new"
        return "unchanged" if self.started_at[container.id] == container.started_at else "restarted"

    def end_step(self, step: str) -> None:
        """Remembers the latest observation for the next step, and leaves files in the new containers."""
        for container in self.containers:
            for folder in self.folders(container) if container.id not in self.started_at else ():
                # The file is missing from the next observation if the folder is read-only, or if the container has ended.
                with contextlib.suppress(OSError):
                    container.mark(folder, step)
            self.started_at[container.id] = container.started_at
        self.addresses |= self.current_addresses()
