# shellcheck shell=sh
# Installs Debian 13 and every package that a scenario needs into ./root. The machine itself cannot download anything.
rm -rf --one-file-system root
debootstrap --variant=minbase --include=systemd,systemd-sysv,udev,dbus,kmod,ca-certificates,iproute2,procps trixie root
mount -t proc proc root/proc
# Keep the packages from starting their services on the host.
printf '#!/bin/sh\nexit 101\n' > root/usr/sbin/policy-rc.d
chmod +x root/usr/sbin/policy-rc.d
echo force-unsafe-io > root/etc/dpkg/dpkg.cfg.d/fast
# A small initramfs boots faster.
mkdir -p root/etc/initramfs-tools/conf.d
printf 'MODULES=list\nCOMPRESS=zstd\nCOMPRESSLEVEL=1\nRESUME=none\n' > root/etc/initramfs-tools/conf.d/vm
chroot root apt-get update
# This is the base image for the Compose scenario. It already has the packages that the Dockerfile installs.
chroot root apt-get install -y --no-install-recommends containerd runc nftables
tar -C root -cf docker-base.tar --one-file-system --exclude='*.deb' --exclude=./usr/share/doc \
    --exclude=./usr/share/locale --exclude='./var/lib/apt/lists/*' --exclude='./var/cache/apt/*.bin' .
mv docker-base.tar root/opt/
chroot root apt-get install -y --no-install-recommends initramfs-tools zstd
printf 'virtio_pci\nvirtio_blk\next4\ncrc32c\n' >> root/etc/initramfs-tools/modules
chroot root apt-get install -y --no-install-recommends linux-image-amd64 crun apparmor curl \
    libcap2-bin e2fsprogs libpam-systemd jq busybox-static strace systemd-resolved nfs-kernel-server nfs-common \
    network-manager firewalld dnsmasq-base xfsprogs python3 docker.io docker-cli docker-buildx docker-compose kubectl
