# The differences that do not fail a comparison. Keep each rule as narrow as possible.
#
#   quote       words from docs/differences.md that describe the difference
#   fact        a regular expression for the fact's name, without its container
#   reference   optional: one for the reference's value. A missing fact has the value "(absent)".
#   mesh        optional: one for Mesh's value
#   except      optional: the values must be equal after the matches of this one are removed
#   traits      optional: the case must have a trait that matches this one

- quote: The soft limit on open files is raised
  fact: limit Max open files$
  except: ^\d+
- quote: A capability may be named with the prefix `CAP_`
  traits: ^prefixed-capability$
  fact: ^process Cap
- quote: at most 32,768 processes
  fact: ^cgroup (pids/)?pids.max$
  mesh: ^32768
- quote: has no termination logs, `subPath` mounts or plugin state
  fact: ^host /(containers|volume-subpaths|plugins/)
  mesh: absent
- quote: is always writable in a privileged container
  fact: ^filesystem /sys$
  reference: ^sysfs ro$
  mesh: ^sysfs rw$
- quote: Kubernetes sometimes creates it with 0755
  fact: ^host (/volumes)?$
  reference: ^directory 0755 0:0$
  mesh: ^directory 0750 0:0$
- quote: omits the kubelet's internal annotations
  fact: ^content
  except: kubernetes.io/config.(seen|source)=.*\n?
- quote: has no `SuccessfulMountVolume` event
  fact: ^event Normal SuccessfulMountVolume$
  mesh: absent
- quote: "`lastState` is kept for the life of the pod"
  fact: ^status lastState( message)?$
  reference: ^(\{\}|\(absent\))$
- quote: closes its connection and does not request compression
  fact: ^preStop header (connection|accept-encoding)$
- quote: ends with the reason `PodFailed` in its conditions
  fact: ^condition (Containers)?Ready$
  reference: ^False ContainersNotReady$
  mesh: ^False PodFailed$
- quote: has `etc-hosts` even if every container mounts its own
  fact: ^host /etc-hosts$
  reference: absent
- quote: a missing limit defaults to the pod-level limit
  traits: ^pod-resources$
  fact: ^content /downward/.*/cpu$
  reference: 000$
  mesh: ^500$
- quote: stays true when a sidecar stops before any main container has run
  traits: cannot
  fact: ^condition Initialized$
  reference: ^False ContainersNotInitialized$
  mesh: ^True $

# Older kubelets
- quote: name version 1.36 in their `User-Agent`
  fact: header user-agent$
  except: 1\.\d+$
- quote: each container's `user`, and the pod's `resources` and `allocatedResources`
  fact: ^status (user|resources|allocatedResources)$
  reference: absent
- quote: reports a `ResizeStarted` event
  fact: ^event Normal ResizeStarted$
  reference: absent
