# shellcheck shell=sh
# Configures ./root for the tests, and turns it into base.raw, vmlinuz and initrd.
rm -f root/usr/sbin/policy-rc.d
# Scenarios start these services when they need them.
chroot root systemctl disable NetworkManager NetworkManager-wait-online firewalld nfs-server nfs-blkmap fsidd rpcbind \
    rpcbind.socket apt-daily.timer apt-daily-upgrade.timer docker docker.socket iscsid iscsid.socket open-iscsi tgt
# These only slow down the boot: profiles of desktop programs, terminals and first-boot updates.
find root/etc/apparmor.d -maxdepth 1 -type f ! -name runc ! -name crun ! -name unprivileged_userns -delete
chroot root systemctl mask getty.target getty-static.service serial-getty@ttyS0.service ldconfig.service \
    systemd-journal-catalog-update.service systemd-hwdb-update.service e2scrub_reap.service
[ -s root/etc/machine-id ] || chroot root systemd-machine-id-setup
echo vm1 > root/etc/hostname
printf '127.0.0.1 localhost\n127.0.1.1 vm1\n' > root/etc/hosts
ln -sf ../run/systemd/resolve/stub-resolv.conf root/etc/resolv.conf
mkdir -p root/share
cat > root/etc/fstab <<'END'
/dev/vda / ext4 defaults 0 0
share /share 9p trans=virtio,msize=512000,nofail 0 0
END
# QEMU forwards ports to this address. The name server is the machine itself, so that no query leaves it.
cat > root/etc/systemd/network/eth0.network <<'END'
[Match]
Name=eth0
[Network]
Address=10.0.2.15/24
Gateway=10.0.2.2
DNS=10.0.2.15
IPv6AcceptRA=no
LLMNR=no
END
# The agent runs the scripts in /share/jobs whose names it receives on a serial port. See guest.rs.
cat > root/usr/local/sbin/agent <<'END'
#!/bin/bash
exec 3<> /dev/virtio-ports/jobs
cd /share/jobs
touch up
while read -r job <&3; do
    (bash -eu "$job.sh" > "$job.out" 2>&1 < /dev/null 3<&-; echo $? > "$job.status") &
done
END
chmod +x root/usr/local/sbin/agent
cat > root/etc/systemd/system/agent.service <<'END'
[Unit]
RequiresMountsFor=/share
[Service]
Environment=HOME=/root
ExecStart=/usr/local/sbin/agent
Restart=always
RestartSec=2
[Install]
WantedBy=multi-user.target
END
chroot root systemctl enable agent systemd-networkd systemd-resolved
# SELinux is active only if the kernel's command line selects it. Labelling in the emulator would take many minutes.
chroot root setfiles -F -m /etc/selinux/default/contexts/files/file_contexts /
cp root/boot/vmlinuz-* vmlinuz
cp root/boot/initrd.img-* initrd
rm -f base.raw
mkfs.ext4 -q -d root base.raw 20G
