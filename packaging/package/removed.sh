# Runs after removal. Keeps /var/lib/mesh, which may hold the only copy of a volume's data.
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload || true
fi
