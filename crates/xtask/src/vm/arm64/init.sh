# shellcheck shell=sh
# The first process of the arm64 machine. It joins the cluster that scenario.sh describes in /test.
export PATH=/usr/sbin:/usr/bin:/test HOME=/root
/bin/busybox --install -s /usr/bin

mkdir -p /proc /sys /dev /run /tmp /root
mount -t proc proc /proc
mount -t sysfs sys /sys
mount -t cgroup2 cgroup /sys/fs/cgroup
mount -t devtmpfs dev /dev
mount -t tmpfs run /run
mount --make-rshared /
ln -s /run /var/run

# Without udev, nothing loads the drivers of devices.
/usr/sbin/modprobe --all virtio_net virtio_rng tun overlay
hostname arm64
echo '127.0.0.1 localhost' > /etc/hosts
touch /etc/resolv.conf
ip link set lo up
ip link set eth0 up
ip address add "$(cat /test/address)" dev eth0
ip route add default via "$(cat /test/peer)"

# On a terminal, Mesh would fill the log with colors and progress bars.
mkfifo /run/log
cat /run/log &
exec > /run/log 2>&1

printf 'version = 2\ndisabled_plugins = ["io.containerd.grpc.v1.cri"]\n' > /etc/containerd/config.toml
containerd --log-level warn &
until [ -S /run/containerd/containerd.sock ]; do sleep 1; done

mesh join "$(cat /test/peer):7443" --token-file /test/token &
until [ -S /var/lib/mesh/mesh.sock ] && mesh image import /test/image.tar; do sleep 5; done
wait
