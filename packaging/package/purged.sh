# Runs after a purge, and removes the node. Volumes, backups and recovery keys stay, because they may be the only copy.
# Failures are reported, but do not fail dpkg.
if [ -x /var/lib/mesh-nodes/uninstall ]; then
    /var/lib/mesh-nodes/uninstall uninstall --yes || true
    if [ -e /var/lib/mesh/begun ]; then
        echo "To use or delete the data in /var/lib/mesh with the mesh command, install the package again."
    fi
fi
rm -rf /var/lib/mesh-nodes
