# Runs after an install or upgrade. Restarts the node if it was running, which also replaces the data plane.
# Containers, Services and DNS keep running.
rm -f /var/lib/mesh-nodes/uninstall
if [ -d /run/systemd/system ]; then
    systemctl restart systemd-modules-load.service systemd-sysctl.service || true
    systemctl daemon-reload
    systemctl try-restart mesh.service || true
fi
