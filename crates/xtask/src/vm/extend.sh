# shellcheck shell=sh
# Adds SELinux, iSCSI, a desktop's programs and a package of containerd 2 to ./root. Changing this stage does not
# repeat the installation.
mount -t proc proc root/proc
printf '#!/bin/sh\nexit 101\n' > root/usr/sbin/policy-rc.d
chmod +x root/usr/sbin/policy-rc.d
# systemd-resolved has replaced the resolver's configuration with a link that only works in the running machine.
cp --remove-destination /etc/resolv.conf root/etc/resolv.conf
cp /etc/hosts root/etc/hosts
# The initramfs needs none of these packages.
echo update_initramfs=no > root/etc/initramfs-tools/update-initramfs.conf
chroot root apt-get update
chroot root apt-get install -y --no-install-recommends selinux-policy-default policycoreutils selinux-utils \
    open-iscsi tgt podman ufw

# Debian 13 has containerd 1.7, but the next release's package installs on it.
rm -rf next
mkdir -p next/lists/partial
keyring=$PWD/root/usr/share/keyrings/debian-archive-keyring.gpg
cd next || exit
echo "deb [signed-by=$keyring] http://deb.debian.org/debian forky main" > sources.list
next_apt() {
    apt-get -o Dir::Etc::SourceList="$PWD/sources.list" -o Dir::Etc::SourceParts=- -o Dir::State::Lists="$PWD/lists" \
        -o Dir::Cache="$PWD" "$@"
}
next_apt update
next_apt download containerd/forky
mv containerd_2*.deb ../root/opt/containerd-2.deb
