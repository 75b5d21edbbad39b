"""Prints the `run` steps of a job of the release workflow as one script: workflow.py JOB [FLAG OF scripts/release]"""

import shlex
import sys
from pathlib import Path

import yaml

for step in yaml.safe_load(Path(".github/workflows/release.yml").read_text())["jobs"][sys.argv[1]]["steps"]:
    if "run" in step:
        # GitHub's default is sh in a container, and bash elsewhere.
        shell = "sh" if sys.argv[1] == "build" else "bash"
        script = shlex.join([step["run"], *sys.argv[2:]]) if step["run"] == "scripts/release" else step["run"]
        print(shlex.join(["env", "--chdir", step.get("working-directory", "."), shell, "-ec", script]))
