# shellcheck shell=sh
# Runs in a pod. Serves two disks over iSCSI and attaches them to the host, as /dev/disks/files and /dev/disks/raw.
target=iqn.2026-01.test.mesh:disks

# The pod has its own PID namespace. It finds the host's namespaces through an ancestor with a known name.
read -r pid _ < /host/proc/self/stat
until [ "$(cat "/host/proc/$pid/comm")" = containerd-shim ]; do
    pid=$(sed -n 's/^PPid:\s*//p' "/host/proc/$pid/status")
done
on_host() {
    nsenter --mount="/host/proc/$pid/ns/mnt" --net="/host/proc/$pid/ns/net" "$@"
}

mkdir -p /var/run/tgtd
tgtd --foreground &
until tgtadm --lld iscsi --op new --mode target --tid 1 --targetname $target; do sleep 1; done
for lun in 1 2; do
    truncate -s 16M /tmp/$lun
    tgtadm --lld iscsi --op new --mode logicalunit --tid 1 --lun $lun --backing-store /tmp/$lun
done
tgtadm --lld iscsi --op bind --mode target --tid 1 --initiator-address ALL

on_host iscsiadm --mode discovery --type sendtargets --portal "$POD_IP"
on_host iscsiadm --mode node --targetname $target --login
trap 'on_host iscsiadm --mode node --targetname $target --logout; exit' TERM

disk=/host/dev/disk/by-path/ip-$POD_IP:3260-iscsi-$target-lun
until [ -b "$disk-1" ] && [ -b "$disk-2" ]; do sleep 1; done
mkdir -p /host/dev/disks
cp -RL "$disk-1" /host/dev/disks/files
cp -RL "$disk-2" /host/dev/disks/raw
wait
