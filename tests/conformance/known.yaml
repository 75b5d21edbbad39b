# Which tests of Kubernetes' e2e suite 1.36.2 run, and why the others do not pass.
# `match` is searched in a test's name, and `message` in the message with which it fails or skips itself. An entry with `runtime` applies
# only to that runtime. `scripts/conformance --list all` shows each test with the entry that leaves it out.

# A test belongs to the first group that matches. `count` guards against a suite with tests that nobody has read: some of them contact
# the Internet, a metadata address, SSH or a cloud, and must be left out.
groups:
- {name: conformance, count: 446, match: '\[Conformance\]'}
- {name: api-machinery, count: 87, match: '^\[sig-api-machinery\]'}
- {name: apps, count: 79, match: '^\[sig-apps\]'}
- {name: auth, count: 33, match: '^\[sig-auth\]'}
- {name: cli, count: 65, match: '^\[sig-cli\]'}
- {name: network, count: 199, match: '^\[sig-network\]'}
- {name: node, count: 525, match: '^\[sig-node\]'}
- {name: scheduling, count: 19, match: '^\[sig-scheduling\]'}
- {name: local-path, count: 330, match: '\[Driver: local-path\.kontiki\.io\]'}
- {name: standby, count: 330, match: '\[Driver: standby\.kontiki\.io\]'}
- {name: csi-hostpath, count: 328, match: '\[Driver: csi-hostpath\]'}
- {name: storage, count: 5996, match: '^\[sig-storage\]'}

# These tests are never started. No entry applies to a conformance test.
left out:
- why: the feature is not generally available
  match: '\[(Alpha|Beta|Feature:(OffByDefault|CBOR|StorageVersionAPI|APIServerIdentity))\]|v1beta[12] API|authentication/v1beta1'
- why: upstream marks the test as flaky
  match: '\[Flaky\]'
- why: it contacts the Internet
  match: 'Internet connection|with a private image|Deploy clustered applications|\[Provider:GCE\]|DNS configMap nameserver'
- why: it needs a cloud
  match: 'Driver: (azure-|cinder|pd\.csi|vsphere)|gce-localssd|gce pd|AWS KMS|cloud load-balancer|Feature:(StorageProvider|KubeletCredentialProviders)'
- why: it logs in to nodes by SSH, mostly to restart upstream's components
  match: >-
    \] (SSH|crictl|DaemonRestart|Etcd failure|NodeProblemDetector) |Flexvolumes|[Kk]ubelet (restart|is down|stopped)|after restarting
    (apiserver|kube-proxy)|recreate its iptables rules|\] disruptive 
- why: it upgrades a cluster with upstream's scripts
  match: 'should maintain a functioning cluster'
- why: it needs Windows, a GPU, SELinux or huge pages, or loads AppArmor profiles into the machine's kernel
  match: '\[Feature:(Windows|GPUDevicePlugin|SELinux|DownwardAPIHugePages)\]|\] AppArmor '
- why: it measures performance, which says nothing on machines that share their cores
  match: 'Feature:(Networking-Performance|PerformanceDNS|\w+ResourceUsageTracking|PodGarbageCollector)|volume-lifecycle-performance'
- why: Kontiki does not answer queries of the node's logs
  match: 'Feature:NodeLogQuery'
- why: Kontiki has no iSCSI volumes
  match: 'Driver: iscsi'
- why: Kontiki does not format and mount the block device of a `local` volume, and the test would wait minutes for its pod
  match: 'Volume type: blockfswithoutformat|LocalVolumeType: block\] \[Testpattern: Pre-provisioned PV \((?!block volmode)'
- why: it starts an NFS server in the machine's kernel, or upstream's NFS provisioner
  match: 'Driver: nfs|NFS|DynamicProvisioner External'
- why: it needs a kernel with SCTP
  match: 'Feature:SCTPConnectivity'
- why: this cluster has no IPv6
  match: 'Feature:IPv6DualStack'
- why: this cluster has no snapshot controller and no volume populator
  match: 'Feature:(VolumeSnapshotDataSource|volumegroupsnapshot|snapshotmetadata)|csi-hostpath-groupsnapshot|any volume data source'

# These tests find that they do not apply, and skip themselves.
skipped:
- why: the suite combines each storage driver with each kind of volume, and the driver does not claim this one
  match: '\[Testpattern: '
  message: '(?i)(driver|suite).* ((doesn.t|does not) (support|provide|define|publish)|has no configured)'
- why: it needs six nodes
  message: 'at least 3 zones, with at least 2 schedulable nodes each'
- why: OpenShift's copy of the suite skips this test
  message: 'No authentication/v1alpha1 available'

# These tests fail. The script also fails if one of them passes, unless its entry has `varies`.
failed:
- why: it expects /healthz to name the checks of kube-apiserver's parts, such as etcd, which Kontiki does not have
  match: 'health handlers should contain necessary checks'
- why: it asks kube-proxy's port 10249, which Kontiki does not have
  match: 'Feature:KubeProxyNFAcct'
- why: it expects a node's own connection to a NodePort to come from the node's address, but the pod sees that of the node's VXLAN device
  match: 'should implement NodePort and HealthCheckNodePort correctly'
  message: 'expected client IP to be preserved'
- why: nodes keep using an EndpointSlice that gets the label `service.kubernetes.io/headless`, which is a fault
  match: 'should implement service.kubernetes.io/headless'
  message: 'waiting for service to be down'
