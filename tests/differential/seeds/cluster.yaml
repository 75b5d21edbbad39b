apiVersion: v1
kind: Namespace
metadata: {name: studio, labels: {team: clay}}
---
apiVersion: v1
kind: Node
metadata: {name: north, labels: {floor: "0"}}
spec: {providerID: "example://north", podCIDRs: [198.51.100.0/24], taints: [{key: dusty, value: very, effect: PreferNoSchedule}]}
status:
  capacity: {cpu: "4", memory: 8Gi, pods: "50"}
  addresses: [{type: InternalIP, address: 192.0.2.30}]
  nodeInfo: {architecture: arm64}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: glazes}
data: {celadon: green, tenmoku.txt: brown}
binaryData: {swatch: AAEC}
---
apiVersion: v1
kind: Secret
metadata: {name: door}
type: kubernetes.io/basic-auth
data: {username: cG90dGVy}
stringData: {password: not-a-real-one}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: potter}
automountServiceAccountToken: false
imagePullSecrets: [{name: registry}]
---
apiVersion: v1
kind: LimitRange
metadata: {name: modest}
spec: {limits: [{type: Container, min: {cpu: 10m}, max: {cpu: "2"}, default: {cpu: 500m}, maxLimitRequestRatio: {cpu: "8"}}]}
---
apiVersion: v1
kind: ResourceQuota
metadata: {name: modest}
spec: {hard: {pods: "12", requests.memory: 4Gi}, scopes: [NotTerminating]}
---
apiVersion: v1
kind: Event
metadata: {name: kiln.1}
involvedObject: {kind: Pod, name: kiln}
reason: Cracked
message: The glaze has cracked.
type: Warning
count: 2
---
apiVersion: coordination.k8s.io/v1
kind: Lease
metadata: {name: key}
spec: {holderIdentity: potter, leaseDurationSeconds: 20, renewTime: "2024-05-05T05:05:05.000005Z", leaseTransitions: 1}
---
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata: {name: urgent}
value: 500
preemptionPolicy: Never
---
apiVersion: node.k8s.io/v1
kind: RuntimeClass
metadata: {name: gloves}
handler: gloves
overhead: {podFixed: {memory: 20Mi}}
scheduling: {nodeSelector: {floor: "0"}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: visitor}
rules: [{apiGroups: [""], resources: [pods], resourceNames: [kiln], verbs: [get]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: visitor}
rules: [{nonResourceURLs: [/opening-hours], verbs: [get]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: visitors}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: visitor}
subjects: [{kind: Group, name: visitors}, {kind: ServiceAccount, name: potter, namespace: studio}]
---
apiVersion: authorization.k8s.io/v1
kind: SubjectAccessReview
metadata: {}
spec: {user: visitor, groups: [visitors], resourceAttributes: {verb: get, resource: pods, namespace: studio}}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: inspector}
webhooks:
  - name: inspector.example.org
    admissionReviewVersions: [v1]
    sideEffects: None
    timeoutSeconds: 4
    clientConfig: {service: {namespace: studio, name: inspector, path: /check, port: 8443}}
    rules: [{operations: [CREATE], apiGroups: [example.org], apiVersions: [v1], resources: [pots], scope: Namespaced}]
    matchConditions: [{name: named, expression: has(object.metadata.name)}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: small-pots}
spec:
  matchConstraints: {resourceRules: [{operations: [UPDATE], apiGroups: [apps], apiVersions: [v1], resources: [deployments]}]}
  variables: [{name: count, expression: object.spec.replicas}]
  validations: [{expression: variables.count < 9, message: too many, reason: Forbidden}]
---
apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: FlowSchema
metadata: {name: visitors}
spec:
  matchingPrecedence: 8000
  priorityLevelConfiguration: {name: catch-all}
  rules:
    - subjects: [{kind: Group, group: {name: visitors}}]
      resourceRules: [{verbs: [list], apiGroups: [""], resources: [pods], namespaces: [studio]}]
---
apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: PriorityLevelConfiguration
metadata: {name: visitors}
spec: {type: Limited, limited: {nominalConcurrencyShares: 3, limitResponse: {type: Queue, queuing: {queues: 8, handSize: 2}}}}
---
apiVersion: resource.k8s.io/v1
kind: DeviceClass
metadata: {name: wheels}
spec: {selectors: [{cel: {expression: device.driver == "wheels.example.org"}}]}
---
apiVersion: resource.k8s.io/v1
kind: ResourceClaim
metadata: {name: wheel}
spec: {devices: {requests: [{name: one, exactly: {deviceClassName: wheels, allocationMode: ExactCount, count: 2}}]}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: pots.example.org}
spec:
  group: example.org
  scope: Namespaced
  names: {plural: pots, kind: Pot, shortNames: [pt]}
  versions:
    - name: v1
      served: true
      storage: true
      subresources: {status: {}, scale: {specReplicasPath: .spec.copies, statusReplicasPath: .status.copies}}
      additionalPrinterColumns: [{name: Shape, type: string, jsonPath: .spec.shape}]
      schema:
        openAPIV3Schema:
          type: object
          properties:
            spec:
              type: object
              required: [shape]
              x-kubernetes-validations: [{rule: "self.shape != 'vase' || self.copies < 4", message: vases take long}]
              properties:
                shape: {type: string, enum: [bowl, vase]}
                copies: {type: integer, minimum: 0, default: 1}
                mark: {type: string, pattern: "^[a-z]+$", maxLength: 8}
                notes: {type: object, x-kubernetes-preserve-unknown-fields: true}
                layers:
                  type: array
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [glaze]
                  items: {type: object, required: [glaze], properties: {glaze: {type: string}, depth: {type: number, nullable: true}}}
            status: {type: object, properties: {copies: {type: integer}}}
---
apiVersion: example.org/v1
kind: Pot
metadata: {name: first}
spec: {shape: vase, copies: 2, mark: abc, notes: {fired: [1, twice]}, layers: [{glaze: celadon, depth: 0.25}]}
status: {copies: 1}
x-patches:
  - merge: {spec: {layers: [{glaze: ash, depth: null}], notes: {list: [{a: null}, null]}}}
  - json: [{op: add, path: /spec/notes/empty}]
