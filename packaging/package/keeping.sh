# dpkg purges a package after deleting its files, so keep a copy of the binary for the purge script.
if [ "$(/usr/bin/mesh machine-state --data-dir /var/lib/mesh)" != new ] || [ -e /run/mesh ]; then
    mkdir -p /var/lib/mesh-nodes
    ln -f /usr/bin/mesh /var/lib/mesh-nodes/uninstall 2> /dev/null || cp /usr/bin/mesh /var/lib/mesh-nodes/uninstall
fi
