"""CloudNativePG runs a primary and a standby, which keep the rows of all rounds."""

from installation import Installation, eventually

DATABASE = """
apiVersion: postgresql.cnpg.io/v1
kind: Cluster
metadata: {{name: db, namespace: {namespace}}}
spec:
  instances: 2
  storage: {{size: 1Gi}}
"""


def run(operator: Installation, round_number: int) -> None:
    operator.apply(DATABASE.format(namespace=operator.namespace))
    operator.wait_for_field("cluster db", ".status.readyInstances", "2")
    operator.wait_for_field("cluster db", ".status.phase", "Cluster in healthy state")

    password = operator.kubectl("get secret db-app --output 'go-template={{.data.password | base64decode}}'")
    psql = f"exec db-1 --container postgres -- env PGPASSWORD={password} PGCONNECT_TIMEOUT=10 psql --username app --tuples-only --no-align"
    insert = f"create table if not exists rounds (id int primary key); insert into rounds values ({round_number}) on conflict do nothing"
    eventually(lambda: operator.kubectl(f"{psql} --host db-rw --command '{insert}'"))
    operator.wait_for_output(f"{psql} --host db-ro --command 'select pg_is_in_recovery(), count(*) from rounds'", f"t|{round_number}")
