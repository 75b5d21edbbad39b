"""A user logs in to JupyterHub, starts a server and a kernel, and saves a file. The next round's server still has the file."""

import json
import shlex

from installation import Installation, Object, eventually

# The chart's default authenticator accepts any password.
LOG_IN = """
curl --cookie-jar hub-cookies http://{address}/hub/login
xsrf=$(awk '$6 == "_xsrf" {{ print $7 }}' hub-cookies)
curl --cookie hub-cookies --data username=anna --data password=any --data-urlencode "_xsrf=$xsrf" http://{address}/hub/login
"""


def run(hub: Installation, round_number: int) -> None:
    address = hub.wait_for_address(f"service proxy-public --namespace {hub.home}")
    pod = f"pod jupyter-anna --namespace {hub.home}"
    headers: list[str] = []

    def request(method: str, path: str, body: Object | None = None) -> Object:
        data = ["--json", json.dumps(body)] if body else []
        command = ["curl", "--max-time", "60", "--request", method, *headers, *data, f"http://{address}{path}"]
        return json.loads(hub.cluster.sh(shlex.join(command)) or "{}")

    # The first login creates the user.
    eventually(lambda: hub.cluster.sh(LOG_IN.format(address=address)))
    login = {"auth": {"username": "anna", "password": "any"}}
    token = eventually(lambda: request("POST", "/hub/api/users/anna/tokens", login))["token"]
    headers += ["--header", f"Authorization: token {token}"]

    def is_ready() -> None:
        servers = request("GET", "/hub/api/users/anna")["servers"]
        # The hub gives up on a server that has not answered after 30 s, which a busy machine can exceed.
        if not servers:
            request("POST", "/hub/api/users/anna/server")
        assert servers.get("", {}).get("ready"), servers

    eventually(is_ready)
    hub.wait_for_field(pod, ".spec.schedulerName", "jupyterhub-user-scheduler")
    eventually(lambda: request("POST", "/user/anna/api/kernels"))
    request("PUT", f"/user/anna/api/contents/{round_number}.txt", {"type": "file", "format": "text", "content": f"round {round_number}"})
    assert request("GET", "/user/anna/api/contents/1.txt")["content"] == "round 1"

    # A drain refuses to evict the server's pod, which has no owner.
    request("DELETE", "/hub/api/users/anna/server")
    hub.wait_for_output(f"get {pod} --ignore-not-found --output name", "")
