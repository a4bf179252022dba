# The format is described in src/deliberate.rs.

# Requests that fail in Kubernetes because of a bug, not a guard.
- quote: A container that has `resources.claims` can be resized
  cause: ['OnlyMeshAllows: v1/Pod(sidecar)/resize 422']
  mesh: '^200 \{\} '
- quote: Server-side apply works on the `scale` of a custom resource
  cause: '^OnlyMeshAllows: (terminating/)?custom-resource/scale 500$'
  case: ' Apply as '

# Mesh is stricter.
- quote: cover events only in the core group
  cause: ['OnlyReferenceAllows: events.k8s.io/v1/Event/ 403']
  mesh: 'User "[^"]+:(view|edit|admin)" cannot '
- quote: A node cannot register with owner references
  cause: ['OnlyReferenceAllows: node/register/ 403']
  change: ownerReferences
- quote: update another node's ResourceSlice
  cause: '^OnlyReferenceAllows: (node/other-slice|resource.k8s.io/v1/ResourceSlice)/ 403$'
  case: as privileged-node$
- quote: delete pods as a collection
  cause: '^OnlyReferenceAllows: (node/.*pod|v1/Pod)/ 403$'
  case: DeleteCollection as privileged-node$
- quote: A write to `status` never creates an object
  cause: '^OnlyReferenceAllows: .*/status 404$'
  case: 'Absent as '
- quote: A create ignores `managedFields`, `deletionTimestamp` and `deletionGracePeriodSeconds`
  cause: '^OnlyReferenceStores: \S+ \.metadata\.(managedFields|deletionTimestamp|deletionGracePeriodSeconds)$'
  case: '(Create|Absent) as holder$'
# There, the next write to such an object deletes it. That write can be a controller's.
- quote: A create ignores `managedFields`, `deletionTimestamp` and `deletionGracePeriodSeconds`
  cause: '^OnlyMeshStores: \S+ created$'
  change: '^\{"metadata":\{"deletionTimestamp":'
- quote: An update always validates a changed `uid`, `generateName` or finalizer
  cause: '^OnlyReferenceAllows: .* 422$'
  change: '^\{"metadata":\{("uid":|"generateName":|"finalizers":\["unqualified"\])'

- quote: A ValidatingAdmissionPolicy is type-checked when it is written
  cause: '^Only(Mesh|Reference)Stores: (policy/validating|\S+/ValidatingAdmissionPolicy\S*)/(status)? (\.status\.(observedGeneration|typeChecking\S*) ?)+$'
