# Runs after a purge, and removes the node. Volumes, backups and recovery keys stay, because they may be the only copy.
# Failures are reported, but do not fail dpkg.
if [ -x /var/lib/mesh-nodes/uninstall ]; then
    /var/lib/mesh-nodes/uninstall uninstall --yes || true
    if [ "$(/var/lib/mesh-nodes/uninstall machine-state)" != new ]; then
        echo "To use or delete the data in /var/lib/mesh with the mesh command, install the package again."
    fi
fi

# The directory may also hold the markers of nodes with other data directories.
rm -f /var/lib/mesh-nodes/uninstall
rmdir /var/lib/mesh-nodes 2> /dev/null || true
