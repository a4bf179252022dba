# The differences that do not fail a run. src/deliberate.rs describes the format.

- quote: no lower-priority pod starts where it would break that pod's anti-affinity
  traits: [may-block-nominee]
