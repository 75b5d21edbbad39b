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
  match: 'Feature:(Networking-Performance|PerformanceDNS|\w+ResourceUsageTracking|PodGarbageCollector)|(volume-lifecycle|pvc-deletion)-performance'
- why: Kontiki does not answer queries of the node's logs
  match: 'Feature:NodeLogQuery'
- why: Kontiki has no iSCSI volumes
  match: 'Driver: iscsi'
- why: Kontiki does not format and mount the block device of a `local` volume, and the test would wait minutes for its pod
  match: 'Volume type: blockfswithoutformat|LocalVolumeType: block\] \[Testpattern: Pre-provisioned PV \((?!block volmode)'
- why: nodes do not expand a `local` volume, and the test would wait ten minutes for the claim's new size
  match: 'PersistentVolumes-expansion loopback local block volume'
- why: it starts an NFS server in the machine's kernel, or upstream's NFS provisioner
  match: 'Driver: nfs|NFS|DynamicProvisioner External'
- why: >-
    it waits a quarter of an hour for the finalizer with which a cloud's controller deletes its load balancer. The built-in load
    balancers have nothing outside the cluster to delete
  match: 'should handle load balancer cleanup finalizer'
- why: >-
    it declares that a driver needs no attachment although the driver does, and waits ten minutes for its pod. Upstream first
    finishes the attachment that it has begun, while Kontiki withdraws it at once
  match: 'AttachRequired changes from true to false'
- why: a volume of the built-in classes is created on the node of its first pod, so they need `WaitForFirstConsumer`
  match: '\[Driver: (local-path|standby)\.kontiki\.io\].*\(immediate-binding\)'
- why: the nodes' containerd has no handler called `test-handler`, and unlike its neighbours, this test does not look for it first
  match: 'RuntimeClass with scheduling with taints'
- why: it needs a kernel with SCTP
  match: 'Feature:SCTPConnectivity'
- why: this cluster has no IPv6
  match: 'Feature:IPv6DualStack'
- why: this cluster has no volume populator, and no sidecars for group snapshots or for the metadata of snapshots
  match: 'Feature:(volumegroupsnapshot|snapshotmetadata)|csi-hostpath-groupsnapshot|any volume data source'

# These tests find that they do not apply, and skip themselves.
skipped:
- why: the suite combines each storage driver with each kind of volume, and the driver does not claim this one
  match: '\[Testpattern: '
  message: '(?i)(driver|suite).* ((doesn.t|does not) (support|provide|define|publish|specify)|has no configured)'
- why: the test does not apply to this kind of volume
  match: '^\[sig-storage\]|^External Storage '
  message: >-
    should be covered by block volume case|only supports singleNodeVolume|not valid for Block volume mode|is (not )?ephemeral|set fsGroup on
    block device|doesn.t work with pre-provisioned volume|Skipping CSIInlineVolume test|test for block mode|raw block volumes cannot be
    read-only|Multiple generic ephemeral volumes with immediate binding
- why: it reads the metrics of a controller that runs as a pod of upstream's control plane
  message: 'Snapshot controller metrics not found'
- why: it needs a cloud
  message: 'Only supported for providers'
- why: upstream has switched the test off, because it is flaky
  message: 'skipping test until flakiness is resolved'
- why: it needs six nodes
  message: 'at least 3 zones, with at least 2 schedulable nodes each'
- why: the nodes' containerd has no handler called `test-handler`
  message: 'does not have E2E runtime class handler'
- why: the machines have no user `kubelet` with subordinate IDs
  message: 'node is not setup for userns with kubelet mappings'
- why: OpenShift's copy of the suite skips this test
  message: 'No authentication/v1alpha1 available'

# These tests fail. The script also fails if one of them passes, unless its entry has `varies`.
failed:
- why: it expects /healthz to name the checks of kube-apiserver's parts, such as etcd, which Kontiki does not have
  match: 'health handlers should contain necessary checks'
- why: it asks kube-proxy's port 10249, which Kontiki does not have
  match: 'Feature:KubeProxyNFAcct|should check kube-proxy urls'
  message: '10249'
- why: it looks for a process called `kubelet`, after it has checked the propagation between pods and the machine
  match: 'should propagate mounts within defined scopes'
  message: 'Checking kubelet pid'
- why: it reads the alpha metric `kubelet_started_user_namespaced_pods_total`, which nodes do not have
  match: 'metrics should report count of started and failed user namespaced pods'
  message: 'Count of started UserNamespaced pods'
- why: it assumes a cluster without a default IngressClass, and the built-in one is the default
  match: 'should not set default value if no default IngressClass'
  message: 'got kontiki|context deadline exceeded'
- why: >-
    it assumes a pod network without tunnels. A pod sees a node's own connection come from the node's VXLAN device, so that the
    replies take the tunnel too
  match: 'should implement NodePort and HealthCheckNodePort correctly'
  message: 'expected client IP to be preserved'
- why: >-
    it labels the slices of a Service with a cluster IP as headless. kube-proxy skips such slices to save work, while our nodes need
    all slices for DNS, and go by the Service's `clusterIP`
  match: 'should implement service.kubernetes.io/headless'
  message: 'waiting for service to be down'
- why: >-
    it expects a load balancer that spreads connections over the nodes. One node holds an address of the pool, and with the policy
    `Local` it may have only one of the pods
  match: 'switch session affinity for LoadBalancer service with Local traffic policy'
  message: "Affinity shouldn't hold"
  varies: true
- why: without CAP_SYS_RESOURCE, the machines cannot give a Guaranteed pod its negative OOM score
  match: 'Pod InPlace Resize Container guaranteed qos'
  message: 'oom_score_adj value 0 not equal to expected -997'
  varies: true
- why: the machine's kernel lacks the link type `dummy`
  match: 'should enable privileged commands'
  message: 'type dummy.*Operation not supported'
  varies: true
