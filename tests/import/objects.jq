# A namespace with $count objects, for `scripts/checks/import --objects`. Its Deployments have no pods.
def object($index):
  {metadata: {name: "object-\($index)", $namespace}} + (
    ($index % 10) as $place
    | {app: "app-\($index / 10 | floor)"} as $labels
    | if $place == 0 then
        {apiVersion: "apps/v1", kind: "Deployment", spec: {replicas: 0, selector: {matchLabels: $labels},
          template: {metadata: {$labels}, spec: {containers: [{name: "main", image: "kontiki-sample:v1"}]}}}}
      elif $place == 1 then {apiVersion: "v1", kind: "Service", spec: {selector: $labels, ports: [{port: 80}]}}
      elif $place == 2 then {apiVersion: "v1", kind: "ServiceAccount"}
      elif $place < 6 then {apiVersion: "v1", kind: "Secret", stringData: {key: ("s" * 256)}}
      else {apiVersion: "v1", kind: "ConfigMap", data: {file: ("c" * 1024)}}
      end);

{apiVersion: "v1", kind: "List", items: [{apiVersion: "v1", kind: "Namespace", metadata: {name: $namespace}}, object(range($count))]}
