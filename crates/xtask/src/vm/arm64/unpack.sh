# shellcheck shell=sh
# Unpacks Debian 13 for arm64 into ./root, and writes vmlinuz and initrd. No arm64 program runs on the host.
rm -rf --one-file-system root initramfs apt
mkdir -p root/usr/bin root/usr/sbin root/usr/lib apt/lists/partial apt/archives/partial
ln -s usr/bin usr/sbin usr/lib root

keyring=/usr/share/keyrings/debian-archive-keyring.gpg
echo "deb [signed-by=$keyring] http://deb.debian.org/debian trixie main" > apt/sources.list
touch apt/status
arm64_apt() {
    apt-get -qq -o APT::Architecture=arm64 -o APT::Architectures=arm64 -o Dir::Etc::SourceList="$PWD/apt/sources.list" \
        -o Dir::Etc::SourceParts=- -o Dir::State="$PWD/apt" -o Dir::State::status="$PWD/apt/status" \
        -o Dir::Cache="$PWD/apt" "$@"
}
arm64_apt update
arm64_apt install --download-only --no-install-recommends linux-image-arm64-16k kmod busybox-static libgcc-s1 netbase \
    containerd runc nftables
for package in apt/archives/*.deb; do
    dpkg-deb --fsys-tarfile "$package" | tar -x -C root --keep-directory-symlink
done

kernel=$(basename root/usr/lib/modules/*)
depmod --basedir root "$kernel"
cp "root/boot/vmlinuz-$kernel" vmlinuz

# The initramfs only mounts the disk, because runc cannot pivot away from an initramfs.
mkdir -p initramfs/dev initramfs/root
cp root/usr/bin/busybox initramfs
echo '#!/busybox sh' > initramfs/init
modprobe --dirname root --set-version "$kernel" --show-depends --all virtio_pci virtio_blk crc32c_generic ext4 > modules
awk '$1 == "insmod" && !seen[$2]++ { print $2 }' modules | while read -r module; do
    name=$(basename "$module" .xz)
    xz --decompress --stdout "$module" > "initramfs/$name"
    echo "/busybox insmod /$name" >> initramfs/init
done
cat >> initramfs/init <<'END'
/busybox mount -t devtmpfs dev /dev
/busybox mount -t ext4 /dev/vda /root
exec /busybox switch_root /root /bin/busybox sh -e /test/init.sh
END
chmod +x initramfs/init
(cd initramfs && find . | cpio --quiet --create --format=newc) > initrd
