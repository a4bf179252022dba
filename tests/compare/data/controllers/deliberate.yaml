# The format is described in src/deliberate.rs. This suite adds three fields:
#
# - `lastEdit`: the edit before the difference.
# - `all`: a line with the path and both values of each difference in the case.
# - `state`: the reference's objects as JSON, sorted by kind.

- quote: While pods block the deletion of a namespace, its conditions list them
  cause: '^Namespace\.status\.conditions\.Namespace(Content|Finalizers)Remaining\.'
  all: '"All content successfully removed" "Some resources are remaining: pods\. has \d+ resource instances"'

- quote: A claim always gets a volume that is reserved for it
  cause: ^PersistentVolume
  all: '(?s)\.spec\.claimRef \{\S+"LIVE"\} \(absent\).*\.spec\.claimRef\.uid \(absent\) "LIVE"'

- quote: counts a pod as misscheduled as soon as its node gets a `NoSchedule` taint
  cause: '^DaemonSet\.status\.'
  lastEdit: '^\{"patch":"Node/.*"NoSchedule"'
  all: '\.status\.numberMisscheduled 0 1'

- quote: An aggregated ClusterRole whose selectors match no rules has none
  cause: [ClusterRole.rules]
  lastEdit: '-all","with":\{"rules"'
  mesh: [(absent)]

- quote: changes the owners of its claims at once, even while it waits for a pod
  cause: [PersistentVolumeClaim.metadata.ownerReferences]
  state: '"Ready":\{[^}]*"status":"False".*"podManagementPolicy":"OrderedReady"'

- quote: An IPAddress whose Service does not exist is deleted at once
  cause: [IPAddress]
  lastEdit: '^\{"create":"IPAddress/.*"resource":"services"'
  mesh: [(absent)]

- quote: A Service's deleted IPAddress is recreated at once
  cause: [IPAddress]
  lastEdit: '"touched"'
  reference: [(absent)]

- quote: Foreground deletion always deletes the dependents that do not block it
  case: ^dependents-
  cause: '^ConfigMap(\.metadata\.(ownerReferences|deletion\w+))?$'
  lastEdit: '^\{"create":"ConfigMap/'
  state: '"foregroundDeletion"'
