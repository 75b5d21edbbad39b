# The known differences from kube-apiserver. `match` is searched in the line that the test prints for a difference:
# KIND | REQUEST | ASPECT PATH: reference VALUE, Kontiki VALUE

# Differences that come from the set-up or from an older reference, and those that docs/compatibility.md lists as intended. They do
# not count.
excused:
  - why: only Kontiki runs controllers, which own the status and write some fields
    match: '\| status .*\| owner |^Node .*f:taints|\| table \| object \.cells\.(Status|Request|Limit|Current|Up-to-date|Duration):|collisionCount.*cannot be decremented|^Deployment \| replace .*\.generation: reference 1, Kontiki 2'
  - why: versions after 1.34 have other columns for ServiceAccounts and CustomResourceDefinitions
    match: '^(ServiceAccount|CustomResourceDefinition) \| table '
  - why: 1.34 drops these fields, whose features were not yet enabled
    match: 'stopSignal|clusterTrustBundle|podCertificate|extendedResourceName'
  - why: Kontiki warns about fields of beta features that it drops
    match: 'warning .*dropped, because Kontiki'
  - why: Kontiki has a default StorageClass and a default IngressClass
    match: '^(PersistentVolumeClaim|Ingress) .*(storageClassName|ingressClassName|cells\.StorageClass|cells\.Class): reference "(\(absent\)|<none>)?"'
  - why: Kontiki warns about Ingresses that it cannot serve
    match: '^Ingress .* warning .*: reference false'
  - why: Kontiki sees no conflict in applying the stored value in another spelling, such as 0.5 for 500m
    match: '\| apply unchanged \| (verdict .*FieldManagerConflict.*Kontiki "accepted"|owner .*\.time: reference "\*")'
  - why: Kontiki refuses externalIPs by default
    match: 'external IPs is denied'
  - why: the two administrators are different users
    match: '^CertificateSigningRequest .*(spec\.(username|uid|groups|extra)|cells\.Requestor)'
  - why: a dry run of upstream accepts a node port outside the range, which the real request does not
    match: '^Service .*reference "accepted", Kontiki .*not in the valid range'
  - why: upstream's strategic merge patch and apply wrap a number that is too large around; Kontiki rejects it
    match: '\| (strategic patch|apply) .* = 2147483648 \|'
  - why: upstream fails to apply zero replicas to the Scale of a custom resource
    match: 'request to convert CR to an invalid group/version'
  - why: upstream answers a malformed list in a strategic merge patch with 500
    match: '\| strategic patch .*\| code : reference "500 .*(merge key|not identical)'
  - why: Kontiki keeps a required list empty and gives a required time its zero value, because typed clients reject null there
    match: 'reference null, Kontiki (\[\]|"0001-01-01T)'

# Differences that count towards the limits.
counted:
  - why: an invalid Scale gets 400 or 422 before any conflict, and the Scale of a custom resource has other paths in its errors
    match: '\| scale .*\| (code|field) '
  - why: Kontiki takes an empty list or map for an absent one, which upstream sometimes tells apart
    match: '(dependencies|definitions|patternProperties) = \{\} \| verdict| = \[\] \| (owner|object \.metadata\.generation)'
  - why: an applied zero value that changes nothing does not give its manager a time
    match: '\| apply .*\| owner .*\.time: reference "\*"'
  - why: upstream validates the immutable spec of a ResourceClaim again when an update changes it
    match: '^ResourceClaim \| (?!create).*\| field .*: reference true'
