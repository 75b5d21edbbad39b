"""Vault's injector adds an agent to a pod. The agent logs in with the pod's token, which Vault has the cluster review."""

import json

from installation import BUSYBOX, Installation, eventually

SET_UP = """
vault secrets enable -path=secret kv
vault auth enable kubernetes
vault write auth/kubernetes/config kubernetes_host=https://kubernetes.default.svc
echo 'path "secret/*" {{ capabilities = ["read"] }}' | vault policy write shop -
vault write auth/kubernetes/role/shop bound_service_account_names=default bound_service_account_namespaces={namespace} policies=shop
"""

READER = """
apiVersion: v1
kind: Pod
metadata:
  name: {name}
  namespace: {namespace}
  annotations:
    vault.hashicorp.com/agent-inject: "true"
    vault.hashicorp.com/role: shop
    vault.hashicorp.com/agent-inject-secret-db: secret/db
spec:
  terminationGracePeriodSeconds: 1
  containers: [{{name: web, image: "{image}", command: [httpd, -f]}}]
"""


def run(vault: Installation, round_number: int) -> None:
    name = f"round-{round_number}"
    server = f"exec --namespace {vault.home} --stdin vault-0 --"
    if round_number == 1:
        # The exit code 2 says that the server answers, and is sealed.
        eventually(lambda: vault.kubectl(f"{server} sh -c 'vault status; [ $? = 2 ]'"))
        vault.kubectl(f"{server} vault operator init -key-shares 1 -key-threshold 1 -format json >vault-keys.json")
    keys = json.loads(vault.cluster.sh("cat vault-keys.json"))
    # A new pod of the server is sealed again.
    eventually(lambda: vault.kubectl(f"{server} vault operator unseal {keys['unseal_keys_hex'][0]}"))
    as_root = f"{server} env VAULT_TOKEN={keys['root_token']}"
    if round_number == 1:
        vault.kubectl(f"{as_root} sh -e", SET_UP.format(namespace=vault.namespace))
    vault.kubectl(f"{as_root} vault kv put secret/db password={name}")

    reader = READER.format(name=name, namespace=vault.namespace, image=BUSYBOX)

    def is_injecting() -> None:
        # The chart's webhook lets pods pass unchanged while the injector does not answer.
        assert "vault-agent-init" in vault.kubectl("create --dry-run=server --output yaml --filename -", reader), "no agent is injected"

    eventually(is_injecting)
    vault.apply(reader)
    vault.wait_for_output(f"exec {name} --container web -- cat /vault/secrets/db", f"password: {name}")
    # A drain refuses to evict a pod without an owner.
    vault.kubectl(f"delete pod {name}")
