"""Reads table.toml, and downloads the charts and manifests that it names."""

import shutil
import tomllib
from dataclasses import dataclass, field
from pathlib import Path

from testbed.commands import LONG_TIMEOUT_S, run


@dataclass
class AddOn:
    """A row of the table. table.toml describes the fields."""

    name: str
    title: str
    version: str
    job: str
    chart: str = ""
    repository: str = ""
    manifests: list[str] = field(default_factory=list)
    namespaces: list[str] = field(default_factory=list)
    needs: list[str] = field(default_factory=list)
    values: list[str] = field(default_factory=list)
    helm_flags: list[str] = field(default_factory=list)
    config_maps: list[str] = field(default_factory=list)
    not_evictable: str = ""
    settings: list[str] = field(default_factory=list)
    is_alone: bool = False
    on_docker: bool = False
    guide: str = ""
    expected_errors: dict[str, str] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.namespaces = self.namespaces or [self.name]

    @property
    def file_names(self) -> list[str]:
        if self.chart:
            return [f"{self.chart}-{self.version}.tgz"]
        if len(self.manifests) == 1:
            return [f"{self.name}-{self.version}.yaml"]
        return [f"{self.name}-{self.version}-{idx + 1}.yaml" for idx in range(len(self.manifests))]

    @property
    def chart_source(self) -> list[str]:
        """Returns the arguments that name the chart for `helm pull`."""
        if self.repository.startswith("oci://"):
            return [f"{self.repository}/{self.chart}"]
        return [self.chart, "--repo", self.repository]

    @property
    def manifest_urls(self) -> list[str]:
        return [it.format(version=self.version) for it in self.manifests]


def read_table() -> dict[str, AddOn]:
    rows = tomllib.loads(Path(__file__).with_name("table.toml").read_text())
    return {name: AddOn(name, **row) for name, row in rows.items()}


def fetch(add_on: AddOn, charts: Path, folder: Path) -> None:
    """Copies the chart or the manifests into the test's folder, where the machines' user can read them."""
    for idx, name in enumerate(add_on.file_names):
        file = charts / name
        if not file.exists():
            print(f"downloading {file}")
            charts.mkdir(parents=True, exist_ok=True)
            if add_on.chart:
                run(folder / "bin/helm", "pull", "--destination", charts, "--version", add_on.version, *add_on.chart_source, timeout_s=LONG_TIMEOUT_S)
            else:
                run("curl", "--fail", "--location", "--no-progress-meter", "--remove-on-error", "--output", file, add_on.manifest_urls[idx], timeout_s=LONG_TIMEOUT_S)
        shutil.copyfile(file, folder / name)
