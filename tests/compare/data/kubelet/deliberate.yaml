# The differences that do not fail a run. src/deliberate.rs describes the format.
#
# The cause is the name of a fact, without its container. A missing fact has the value "(absent)".

- quote: The soft limit on open files is raised
  cause: limit Max open files$
  except: ^\d+
- quote: A capability may be named with the prefix `CAP_`
  traits: ^prefixed-capability$
  cause: ^process Cap
- quote: at most 32,768 processes
  cause: ^cgroup (pids/)?pids.max$
  mesh: ^32768
- quote: has no termination logs, `subPath` mounts or plugin state
  cause: ^host /(containers|volume-subpaths|plugins/)
  mesh: absent
- quote: is always writable in a privileged container
  cause: ^filesystem /sys$
  reference: ^sysfs ro$
  mesh: ^sysfs rw$
- quote: Kubernetes sometimes creates it with 0755
  cause: ^host (/volumes)?$
  reference: ^directory 0755 0:0$
  mesh: ^directory 0750 0:0$
- quote: omits the kubelet's internal annotations
  cause: ^content
  except: kubernetes.io/config.(seen|source)=.*\n?
- quote: has no `SuccessfulMountVolume` event
  cause: ^event Normal SuccessfulMountVolume$
  mesh: absent
- quote: "`lastState` is kept for the life of the pod"
  cause: ^status lastState( message)?$
  reference: ^(\{\}|\(absent\))$
- quote: closes its connection and does not request compression
  cause: ^preStop header (connection|accept-encoding)$
- quote: ends with the reason `PodFailed` in its conditions
  cause: ^condition (Containers)?Ready$
  reference: ^False ContainersNotReady$
  mesh: ^False PodFailed$
- quote: has `etc-hosts` even if every container mounts its own
  cause: ^host /etc-hosts$
  reference: absent
- quote: a missing limit defaults to the pod-level limit
  traits: ^pod-resources$
  cause: ^content /downward/.*/cpu$
  reference: 000$
  mesh: ^500$
- quote: stays true when a sidecar stops before any main container has run
  traits: cannot
  cause: ^condition Initialized$
  reference: ^False ContainersNotInitialized$
  mesh: ^True $

# Scenarios
- quote: A node reports `DiskPressure` only if
  case: [disk-garbage]
  cause: [conditions]
  reference: [DiskPressure Ready]
  mesh: [Ready]
- quote: A pull that fills the disk is cancelled before any pod is evicted
  cause: [pod bystander after large]
  reference: ^Failed Evicted
  mesh: ^Running restarts=0
- quote: that writes after its client has left
  cause: ^exec(-it?)?-writes$
  reference: [blocked]
  mesh: [finished with 0]

# Older kubelets
- quote: name that version in their `User-Agent`
  cause: header user-agent$
  except: 1\.\d+$
- quote: each container's `user`, and the pod's `resources` and `allocatedResources`
  cause: ^status (user|resources|allocatedResources)$
  reference: absent
- quote: reports a `ResizeStarted` event
  cause: ^event Normal ResizeStarted$
  reference: absent
