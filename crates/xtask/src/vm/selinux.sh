# shellcheck shell=sh
# Adds the module from docs/security/selinux.md to the SELinux policy in ./root. The emulator would compile it slowly.
# The boolean lets the scenario try a machine without the rules.
cat > root/opt/mesh.cil <<'END'
(boolean mesh_rules true)
(booleanif mesh_rules (true
  (allow dockerd_t initrc_runtime_t (dir (search relabelfrom)))
  (allow dockerd_t initrc_runtime_t (fifo_file (getattr open read write)))
  (allow systemd_logind_t init_runtime_t (file (getattr ioctl open read)))))
END
# The agent creates files in /share, which has no labels.
echo '(allow unlabeled_t self (filesystem (associate)))' > root/opt/agent.cil
chroot root semodule --noreload --install /opt/mesh.cil --install /opt/agent.cil
