# Runs after a purge, and deletes all of the node's data. Failures are reported, but do not fail dpkg.
if [ -x /var/lib/mesh-nodes/uninstall ]; then
    /var/lib/mesh-nodes/uninstall uninstall --yes || true
fi
rm -rf /var/lib/mesh-nodes
