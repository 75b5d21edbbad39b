# The known differences from kube-apiserver. `match` is searched in the line that the test prints for a difference:
# KIND | REQUEST | ASPECT PATH: reference VALUE, Kontiki VALUE
# `scripts/checks/differential --verbose` shows what each entry matches.

# These do not count: they come from the set-up or from an older reference, or docs/reference/compatibility.md lists them as intended.
excused:
  # Definitions that change under their objects.
  - why: upstream fails, or drops all managed fields, if an object has a field that the version of one of its managers lacks
    match: '^History.*(: reference "[^"]*\.spec\.colour: field not declared in schema", Kontiki|: merge .*owner \.managedFields\.\w+ \w*: reference "\(absent\)")'
  - why: upstream turns a map or list that an apply has emptied into null
    match: '^History(?!.*''limits'': None).*apply .*\| (verdict [^:]*spec\.(limits|slots) FieldValueTypeInvalid: .*Kontiki "accepted"|zero \.spec\.limits: reference null)'
  - why: an applied null is reported without the object's other errors
    match: '^(History|Pot ).*apply .* None.*\| field (<nil> |\S+ FieldValue(?!TypeInvalid)).*reference true'
  - why: a rule is not evaluated for a value that has not changed
    match: '^History.*\| warning .*failed rule.*reference true'
  - why: a write in another version stores the defaults of the storage version
    match: '^History[^|]*\| ((?!''size'')[^|])*\| object \.spec\.size: reference ("\(absent\)"|\d), Kontiki \d'

  # The reference is a bare kube-apiserver.
  - why: only Kontiki runs controllers, which have written and own a part of the status
    match: '^(Node|Pod|Deployment|ReplicaSet|ReplicationController|StatefulSet|DaemonSet|Job|HorizontalPodAutoscaler|PodDisruptionBudget) \| status .*\| owner \.managedFields\.differential status|^StatefulSet \| status .*collisionCount.*cannot be decremented'
  - why: only Kontiki runs controllers, whose status shows in tables
    match: '^((PersistentVolume|Job) \| table \| object \.cells\.(Status|Duration)|ResourceQuota \| table \| object \.cells\.(Request|Limit)|(ReplicaSet|ReplicationController|Deployment) \| table \| object \.cells\.(Current|Up-to-date)):'
  - why: only Kontiki runs the controller that taints a node without heartbeats
    match: '^Node .*\| (owner \.managedFields\.differential \.fieldsV1\.f:spec\.f:taints: reference \{\}|object \.spec\.taints\[\d\]\.(timeAdded: reference "\(absent\)"|key: .*Kontiki "node\.kubernetes\.io/unreachable"))'
  - why: only Kontiki runs the controller that annotates a Deployment, and removing an annotation raises the generation
    match: '^Deployment \| (replace |JSON patch metadata = ).*\| object \.metadata\.generation: reference 1, Kontiki 2'
  - why: Kontiki has a default StorageClass and a default IngressClass
    match: '^(PersistentVolumeClaim|Ingress) .*\| object \.spec\.(storage|ingress)ClassName: reference "\(absent\)", Kontiki "(local-path|kontiki)"'
  - why: the two administrators are different users
    match: '^CertificateSigningRequest .*\| object \.(spec\.(username|uid|groups|extra)|cells\.Requestor)'

  # Kubernetes has changed since 1.34.
  - why: 1.37 has other columns for ServiceAccounts and CustomResourceDefinitions
    match: '^(ServiceAccount \| table \| object \.(columns|cells\.Secrets)|CustomResourceDefinition \| table \| object \.(columns|cells\.(Scope|Versions|Group|Kind|ShortNames|Established))):'
  - why: 1.34 drops these fields, whose features were not yet enabled
    match: '^[^|]*\| [^|]*\.(clusterTrustBundle|podCertificate|extendedResourceName|extendedResourceClaimStatus|allocatedResourcesStatus) = '
  - why: 1.37 reports only that the spec of a ResourceClaim is immutable, and does not validate a changed one again
    match: '^ResourceClaim \| (?!create|status).*\| field spec\.devices\S* \w+: reference true'
  - why: 1.37 reports a duplicate in resource.k8s.io at the list's item, and does not look into a request that has both alternatives
    match: '^Resource(Claim|ClaimTemplate|Slice) .*\| field \S+(\](\.(name|uid|deviceID))? FieldValueDuplicate|\.(firstAvailable\[0\]|exactly)\.(name FieldValueInvalid|deviceClassName FieldValueRequired): reference true)'
  - why: 1.37 calls a device attribute without a value invalid, and no longer required
    match: '^ResourceSlice .*\| field \S+\.attributes\[[^]]*\] (FieldValueRequired: reference true|FieldValueInvalid: reference false)'
  - why: 1.34 has a segment too many in the path of a RuntimeClass's tolerations
    match: '^RuntimeClass .*\| field scheduling\.tolerations(\.tolerations\[\S+ \w+: reference true|\[\d\]\.\w+ \w+: reference false)'
  - why: 1.34 swaps the name and the namespace in errors about a webhook's Service
    match: '\| [^|]*clientConfig\.service\.name(space)? = [^|]*\| field \S+clientConfig\.service\.name(space)? FieldValueRequired'
  - why: 1.37 warns about unknown formats of all types, not only of strings
    match: '^CustomResourceDefinition \| [^|]*\.(format|type) = .*\| warning 299 - "unrecognized format .*reference false'
  - why: 1.34 takes empty pod-level resources for set ones, and so makes the pod BestEffort
    match: '^Pod \| create spec\.resources = \{\} \| object \.status\.qosClass: reference "BestEffort"'

  # Intended.
  - why: Kontiki's TLS library supports neither P-521 nor RSA below 2,048 bits
    match: '^Certificate \| key (P-521|RSA 1024) \| verdict [^:]*: reference "accepted"'
  - why: Kontiki honours lifecycle.stopSignal, which upstream drops as alpha
    match: '^[^|]*\| [^|]*\.stopSignal = '
  - why: Kontiki warns about fields of beta features that it drops
    match: '^Resource(Claim|ClaimTemplate|Slice) .*\| warning .*dropped, because Kontiki.*reference false'
  - why: Kontiki warns about Ingresses that it cannot serve
    match: '^Ingress .*\| warning 299 - "(Kontiki does not serve|the TLS Secret|Service \S+ (does not exist|has no port)|resource backends).*reference false'
  - why: Kontiki records when the schedule of a CronJob has changed
    match: '^CronJob .*\| object \.metadata\.annotations.*kontiki\.kubernetes\.io/rescheduled'
  - why: Kontiki sees no conflict in applying the stored value in another spelling, such as without a null or with a zero value
    match: '^PersistentVolumeClaim \| apply .*\| (verdict \.spec\.dataSource FieldManagerConflict|owner \.managedFields\.differential \.fieldsV1\.f:spec\.f:dataSource: reference "\(absent\)")|\| apply [^|]* = (''''|0|False|\[\]|\{\}) \| owner \.managedFields\.differential \S*: reference "\(absent\)", Kontiki \{'
  - why: Kontiki refuses externalIPs by default
    match: '^Service .*Kontiki ".*external IPs is denied'
  - why: a dry run of upstream accepts a node port outside the range, which the real request does not
    match: '^Service .*reference "accepted", Kontiki .*provided port is not in the valid range'
  - why: upstream's strategic merge patch and apply wrap a number that is too large around; Kontiki rejects it
    match: '\| (strategic patch|apply) [^|]* = 2147483648 \| (verdict [^:]*: reference "accepted"|code|field)|\| scale (forced )?apply \{''replicas'': 2147483648\} \| code'
  - why: upstream fails to force an apply to the Scale of a custom resource
    match: '\| scale .*reference ".*request to convert CR to an invalid group/version'
  - why: upstream answers a malformed patch or an empty runtimeClassName with 500, and Kontiki as the mistake of a client
    match: '\| code : reference "500 None (map: .*merge key|list element types are not identical|duplicate nodePort|failed to create typed patch object|resource name may not be empty).*, Kontiki "(400|403|422) '
  - why: Kontiki keeps a required list empty and gives a required time its zero value, because typed clients reject null there
    match: '\| (zero \S+: reference null, Kontiki \[\]|object \S+Time: reference null, Kontiki "0001-01-01T)'
  - why: Kontiki's errors name the field that is wrong, where upstream names another
    match: '\| field \S+(shareProcessNamespace FieldValueInvalid|\.resourceClaimStatuses\[\d\]\.(name|resourceClaimName) FieldValueInvalid)'
  - why: upstream warns about the old template of a ReplicationController that is updated, and Kontiki about the new one
    match: '^ReplicationController \| (?!create).*\| warning 299 - "spec\.template\..*reference false'

# These count towards the limits.
counted:
  - why: an applied Scale with negative replicas is refused as invalid, before any conflict
    match: '\| scale apply \{''replicas'': -1\} \| code : reference "409 '
  - why: errors about the Scale of a custom resource name the Scale's field where upstream names the resource's, and the reverse
    match: '^Pot \| scale .*\| field \S+ (FieldManagerConflict|FieldValueInvalid)'
  - why: the creator of an empty list or struct does not own it in managedFields
    match: '\| (create|store|replace|\w+ patch) [^|]* = (\[\]|\{\}|\(removed\)) \| owner \.managedFields\.differential .*Kontiki "\(absent\)"$'
  - why: an update that adds an empty overhead to a pod makes its manager the owner of that absent field
    match: '^Pod \| [^|]* spec\.overhead = \{\} \| owner '
  - why: a new manager whose apply differs from the stored object only in spelling gets no time
    match: '\| apply .*\| owner \.managedFields\.applier \.time: reference "\*"'
  - why: a change between absent and empty, or to `items` that are no schema, does not raise the generation
    match: '( = \[\]|\.items = \d) \| object \.metadata\.generation: reference 2, Kontiki 1'
  - why: an item without its key is accepted in a keyed list, and has other managed fields
    match: '\.?(secrets|ownerReferences)(\.0)?(\.name)? = [^|]*\| (owner|verdict : reference "failed to create typed patch object)'
  - why: a strategic merge patch replaces embedded JSON as a whole
    match: '^ControllerRevision \| strategic patch data'
  - why: a malformed creation time in an applied custom resource is refused, and not ignored
    match: '^Pot \| apply metadata\.creationTimestamp = ''noon'' \| verdict'
  - why: an applied custom resource with an empty name is accepted, and takes the name in the URL
    match: '^Pot \| apply metadata\.name = '''' \| verdict'
  - why: a null in an applied set is accepted as a zero value
    match: '\| apply [^|]*\.\d = None \| verdict : reference "failed to create typed patch object.*explicit null'
  - why: after a strategic merge patch, upstream leaves the keys of maps out of the path of an unknown field
    match: '^CustomResourceDefinition \| strategic patch .*\| warning 299 - "unknown field '
  - why: both refuse the object, and one reports a further error that follows from the first, or another type of error
    match: '\| field (nodeAffinity FieldValueInvalid|spec\.successPolicy FieldValueInvalid|spec\.podCIDRs InternalError|status\.storedVersions |\S+\.pathType |\S+\.items FieldValueInvalid|\S+x-kubernetes-validations\S* \w+: reference true|spec\.resources\.claims\[0\] )|^PersistentVolumeClaim .*\| field (spec|spec\.resources\.requests\.storage) \w+: reference true'
