# Runs after an install or upgrade. Restarts the node if it was running, which also replaces the data plane.
# Containers, Services and DNS keep running.
rm -f /var/lib/mesh-nodes/uninstall
if [ -d /run/systemd/system ]; then
    systemctl restart systemd-modules-load.service systemd-sysctl.service || true
    systemctl daemon-reload
    systemctl try-restart mesh.service || true

    if [ "$(/usr/bin/mesh machine-state --data-dir /var/lib/mesh)" = member ]; then
        if systemctl is-enabled --quiet mesh.service; then
            # Adds the links that the unit of an earlier release did not have.
            systemctl enable --quiet mesh.service || true
        else
            echo "This machine is a member of a cluster. To run its node now and at boot, run: mesh up --service"
        fi
    fi
fi
