"""The two command lines. They take the same arguments, and only differ in their labels and in the JSON of `ps`."""

import json
import os
import re
from abc import ABC, abstractmethod

import containers
from containers import Container


class Tool(ABC):
    def __init__(self, name: str) -> None:
        self.name = name

    @abstractmethod
    def command(self, project: str) -> list[str]: ...

    @abstractmethod
    def running(self, project: str) -> list[Container]: ...

    @abstractmethod
    def ps_arguments(self) -> str: ...

    @abstractmethod
    def states(self, ps_output: str) -> list[tuple[str, str]]:
        """The service and the state of each container, such as `running`, `running, healthy` or `exited with 3`."""


class DockerCompose(Tool):
    def command(self, project: str) -> list[str]:
        return [os.environ["KONTIKI_DOCKER_COMPOSE"]]

    def running(self, project: str) -> list[Container]:
        return containers.running(f"com.docker.compose.project={project}", "com.docker.compose.service")

    def ps_arguments(self) -> str:
        return "ps --all --format json"

    def states(self, ps_output: str) -> list[tuple[str, str]]:
        rows = [json.loads(line) for line in ps_output.splitlines()]
        return [(row["Service"], describe(row["State"], row["Status"])) for row in rows]


class KontikiCompose(Tool):
    """Each project has a namespace of its name."""

    def command(self, project: str) -> list[str]:
        return [os.environ["KONTIKI"], "compose", "--namespace", project]

    def running(self, project: str) -> list[Container]:
        return containers.running(f"io.kubernetes.pod.namespace={project}", "io.kubernetes.container.name")

    def ps_arguments(self) -> str:
        return "ps --all --output json"

    def states(self, ps_output: str) -> list[tuple[str, str]]:
        return [(row["service"], describe(row["state"], row["status"])) for row in json.loads(ps_output)]


def describe(state: str, status: str) -> str:
    if status == "Created":
        return "created"
    if exited := re.match(r"Exited \((\d+)\)", status):
        return f"{state} with {exited[1]}"
    if "health" in status:
        return f"{state}, {'healthy' if '(healthy)' in status else 'not healthy'}"
    return state
