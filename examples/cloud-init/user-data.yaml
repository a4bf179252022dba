#cloud-config
# The user data of every machine. See README.md.
write_files:
  - path: /etc/mesh/config.yaml
    permissions: "0600"
    content: |
      joinToken: REPLACE_WITH_TOKEN
      joinAddresses: [10.0.0.1, 10.0.0.2, 10.0.0.3]

  # Unlike runcmd, this script runs again if a reboot interrupts it.
  - path: /var/lib/cloud/scripts/per-boot/install-mesh
    permissions: "0700"
    content: |
      #!/bin/sh
      set -eu
      release=REPLACE_WITH_RELEASE

      curl -fsSL --retry 10 --retry-all-errors -o /run/install-mesh.sh "$release/install.sh"
      sh /run/install-mesh.sh --from "$release"
      systemctl enable --now containerd mesh

      sync
      rm "$0"
