advertise: [10.250.0.1]
# Ignore the files of a node that is installed on this machine.
staticPods: /run/none/pods
manifests: /run/none/manifests
containerd:
  config: /run/none/config.toml
  registries: [/run/none/certs.d]
  credentialProviders: /run/none/credential-providers
