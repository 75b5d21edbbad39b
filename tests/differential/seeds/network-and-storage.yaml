apiVersion: v1
kind: Service
metadata: {name: counter}
spec:
  selector: {app: wheel}
  sessionAffinity: ClientIP
  ports: [{name: http, port: 80, targetPort: http, appProtocol: http}, {name: dns, port: 53, protocol: UDP}]
---
apiVersion: v1
kind: Service
metadata: {name: window}
spec:
  type: LoadBalancer
  loadBalancerClass: example.org/balancer
  externalTrafficPolicy: Local
  healthCheckNodePort: 30011
  loadBalancerSourceRanges: [192.0.2.0/24]
  selector: {app: wheel}
  ports: [{port: 443, targetPort: 8443, nodePort: 30010}]
status: {loadBalancer: {ingress: [{ip: 192.0.2.80, ipMode: VIP, ports: [{port: 443, protocol: TCP}]}]}}
---
apiVersion: v1
kind: Service
metadata: {name: supplier}
spec: {type: ExternalName, externalName: clay.example.org}
---
apiVersion: v1
kind: Endpoints
metadata: {name: quarry}
subsets: [{addresses: [{ip: 192.0.2.30, hostname: north}], ports: [{name: http, port: 80}]}]
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: quarry, labels: {kubernetes.io/service-name: quarry}}
addressType: IPv4
endpoints: [{addresses: [192.0.2.30], conditions: {ready: true}, nodeName: north, zone: hill}]
ports: [{name: http, port: 80, protocol: TCP}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: window}
spec:
  ingressClassName: front
  tls: [{hosts: [pots.example.org], secretName: window}]
  rules:
    - host: pots.example.org
      http: {paths: [{path: /bowls, pathType: Prefix, backend: {service: {name: counter, port: {number: 80}}}}]}
status: {loadBalancer: {ingress: [{hostname: front.example.org}]}}
---
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: front}
spec: {controller: example.org/front, parameters: {apiGroup: example.org, kind: Front, name: main, scope: Cluster}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: fence}
spec:
  podSelector: {matchLabels: {app: kiln}}
  policyTypes: [Ingress, Egress]
  ingress: [{from: [{namespaceSelector: {matchLabels: {team: clay}}}], ports: [{port: 8000, endPort: 8080}]}]
  egress: [{to: [{ipBlock: {cidr: 192.0.2.0/24, except: [192.0.2.128/25]}}]}]
---
apiVersion: networking.k8s.io/v1
kind: IPAddress
metadata: {name: 198.51.100.9}
spec: {parentRef: {group: example.org, resource: fronts, name: main}}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: cellar}
spec:
  capacity: {storage: 20Gi}
  accessModes: [ReadWriteOnce]
  storageClassName: cellar
  mountOptions: [noatime]
  csi: {driver: disks.example.org, volumeHandle: c-1, volumeAttributes: {depth: "2"}}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: floor, operator: In, values: ["0"]}]}]}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: shelf}
spec:
  accessModes: [ReadWriteMany]
  storageClassName: attic
  resources: {requests: {storage: 3Gi}}
  dataSource: {kind: PersistentVolumeClaim, name: model}
status: {phase: Pending, capacity: {storage: 3Gi}}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: vault}
provisioner: disks.example.org
parameters: {depth: "2"}
reclaimPolicy: Retain
volumeBindingMode: WaitForFirstConsumer
allowedTopologies: [{matchLabelExpressions: [{key: floor, values: ["0"]}]}]
---
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata: {name: disks.example.org}
spec: {attachRequired: false, fsGroupPolicy: File, volumeLifecycleModes: [Persistent], tokenRequests: [{audience: disks}]}
---
apiVersion: storage.k8s.io/v1
kind: CSINode
metadata: {name: north}
spec: {drivers: [{name: disks.example.org, nodeID: n-1, topologyKeys: [floor], allocatable: {count: 8}}]}
---
apiVersion: storage.k8s.io/v1
kind: VolumeAttributesClass
metadata: {name: quick}
driverName: disks.example.org
parameters: {iops: "900"}
