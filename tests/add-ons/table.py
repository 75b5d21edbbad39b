"""Reads table.toml, and downloads the charts and manifests that it names."""

import shutil
import tomllib
from dataclasses import dataclass, field
from pathlib import Path

from cluster import run


@dataclass
class AddOn:
    """A row of the table. table.toml describes the fields."""

    name: str
    title: str
    version: str
    job: str
    chart: str = ""
    repository: str = ""
    manifest: str = ""
    namespaces: list[str] = field(default_factory=list)
    values: list[str] = field(default_factory=list)
    helm_flags: list[str] = field(default_factory=list)
    settings: list[str] = field(default_factory=list)
    is_alone: bool = False
    on_docker: bool = False
    guide: str = ""
    expected_errors: dict[str, str] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.namespaces = self.namespaces or [self.name]

    @property
    def file_name(self) -> str:
        return f"{self.chart}-{self.version}.tgz" if self.chart else f"{self.name}-{self.version}.yaml"

    @property
    def manifest_url(self) -> str:
        return self.manifest.format(version=self.version)


def read_table() -> dict[str, AddOn]:
    rows = tomllib.loads(Path(__file__).with_name("table.toml").read_text())
    return {name: AddOn(name, **row) for name, row in rows.items()}


def fetch(add_on: AddOn, charts: Path, folder: Path) -> None:
    """Copies the chart or manifest into the test's folder, where the machines' user can read it."""
    file = charts / add_on.file_name
    if not file.exists():
        print(f"downloading {file}")
        charts.mkdir(parents=True, exist_ok=True)
        if add_on.chart:
            source = [add_on.chart, "--repo", add_on.repository, "--version", add_on.version]
            run([folder / "bin/helm", "pull", "--destination", charts, *source])
        else:
            run(["curl", "--fail", "--location", "--no-progress-meter", "--remove-on-error", "--output", file, add_on.manifest_url])
    shutil.copyfile(file, folder / add_on.file_name)
