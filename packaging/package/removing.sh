# Runs before removal, but not before an upgrade. Pods and their network keep running until the next reboot.
# To stop them, run `mesh leave` or `mesh uninstall` first.
if [ -d /run/systemd/system ]; then
    systemctl disable --now mesh.service || true
    systemctl disable mesh-dataplane.service || true
fi
