# Boots systemd as PID 1 in new namespaces, on an overlay over a read-only base system that all test machines share.
#
#   boot.sh NAME BASE FOLDER NET    base system, directory for writable layers, address prefix of the machine's /24
set -eu
name=$1 base=$2 folder=$3 net=$4

# Give the machine its own cgroups, because systemd treats the root of its cgroup namespace as the real root.
for group in /sys/fs/cgroup /sys/fs/cgroup/*; do
    [ -e "$group/cgroup.procs" ] || continue
    mkdir -p "$group/$name"
    for file in cpuset.cpus cpuset.mems; do
        [ ! -e "$group/cpuset.cpus" ] || [ -e "$group/cgroup.controllers" ] || cat "$group/$file" > "$group/$name/$file"
    done
    echo $$ > "$group/$name/cgroup.procs"
done

# A veth pair to the host. It is deleted with the machine.
ip netns add "$name"
ip link add "$name" type veth peer name eth0 netns "$name"
ip address add "$net.1/24" dev "$name"
ip link set "$name" up
ip -netns "$name" -batch - << END
link set lo up
address add $net.2/24 dev eth0
link set eth0 up
route add default via $net.1
END

mkdir -p "$folder/upper" "$folder/work" "$folder/root" "$folder/containerd"
# On a hybrid host, use only cgroup v1: the host's processes prevent enabling the v2 controllers.
groups=$(awk '$3 == "cgroup" { print $2, $3, $4 }' /proc/mounts)
[ -n "$groups" ] || groups=$(awk '$3 == "cgroup2" { print $2, $3, $4 }' /proc/mounts)
export name base folder groups
exec nsenter --net="/run/netns/$name" unshare --mount --uts --ipc --pid --cgroup --fork --kill-child --propagation slave sh -euc '
    hostname "$name"
    root=$folder/root
    mount -t overlay overlay -o "lowerdir=$base,upperdir=$folder/upper,workdir=$folder/work" "$root"
    # Image layers cannot be stored on an overlay filesystem.
    mkdir -p "$root/var/lib/containerd"
    mount --bind "$folder/containerd" "$root/var/lib/containerd"
    mount -t proc proc "$root/proc"
    mount -t sysfs sysfs "$root/sys"
    mount -t tmpfs tmpfs "$root/run"
    mount -t tmpfs -o mode=755 tmpfs "$root/dev"
    mkdir "$root/dev/net" "$root/dev/pts" "$root/dev/shm"
    for device in null zero full random urandom tty net/tun; do
        touch "$root/dev/$device"
        mount --bind "/dev/$device" "$root/dev/$device"
    done
    mount -t devpts -o newinstance,ptmxmode=0666 devpts "$root/dev/pts"
    ln -s pts/ptmx "$root/dev/ptmx"
    ln -s /proc/self/fd "$root/dev/fd"
    mount -t tmpfs tmpfs "$root/sys/fs/cgroup"
    echo "$groups" | while read -r place kind options; do
        mkdir -p "$root$place"
        case $kind in
            cgroup2) mount -t cgroup2 cgroup2 "$root$place" ;;
            *) mount -t cgroup -o "$(echo "$options" | tr , "\n" | grep -vE "^(rw|ro|relatime|nosuid|nodev|noexec|xattr|clone_children|release_agent=.*)$" | paste -sd, | sed "s/^name=/none,name=/")" cgroup "$root$place" ;;
        esac
    done
    # systemd reads the hostname from this file, where debootstrap wrote the name of the host.
    echo "$name" > "$root/etc/hostname"
    cd "$root"
    mkdir -p .host
    pivot_root . .host
    umount -l /.host
    exec env -i container=mesh PATH=/usr/sbin:/usr/bin:/sbin:/bin /lib/systemd/systemd --log-target=null --show-status=0 systemd.legacy_systemd_cgroup_controller=yes
'
