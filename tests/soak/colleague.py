"""A second person, who has only the role `edit` in the shop's namespace, and a copy of the project without its password."""

import json
from pathlib import Path

from testbed.page import read_steps

NAME = "bob"
DAY_S = 86400


def add_colleague(cluster):
    """Must run before the clocks move. kubectl dates an approval by the real time, and the cluster deletes old requests."""
    steps = [it.commands for it in read_steps(Path("docs/operate/add-user.md")) if it.section == "Add a user"]
    commands = "".join(it for it in steps if "revoke" not in it).replace("anna", NAME).replace("-n default", "-n shop")
    commands = commands.replace(str(90 * DAY_S), str(365 * DAY_S))
    commands = commands.replace("get pods", "config set-context --current --namespace shop")
    cluster.sh(f"mkdir -p {NAME}/shop; cp shop/{{app.py,Dockerfile,compose.yaml}} {NAME}/shop/; cd {NAME}; {commands}")


def last_release(cluster):
    releases = json.loads(cluster.sh("kontiki releases -n shop --json"))
    return max((it["number"] for it in releases if it["author"] == NAME and it["outcome"] == "Succeeded"), default=0)


def deploy_as_colleague(cluster, shop):
    earlier = last_release(cluster)
    shop.deploy(f"export KUBECONFIG=$HOME/{NAME}/{NAME}.yaml; cd {NAME}/shop")
    assert last_release(cluster) > earlier, f"the cluster has not recorded {NAME}'s release"
