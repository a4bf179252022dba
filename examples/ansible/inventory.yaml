# The first three machines are the ones in joinAddresses, so add new machines at the end.
mesh:
  hosts:
    node-1: {ansible_host: 10.0.0.1}
    node-2: {ansible_host: 10.0.0.2}
    node-3: {ansible_host: 10.0.0.3}
