#!/bin/sh
# The node's agent restarts beside two device plugins and a CSI driver, which keep running.
program_layer driver "$TOOLS/csi-driver" csi-driver
push driver driver
start_node

# Each plugin registers again when the socket that it watches is replaced or removed.
"$TOOLS/device-plugin" gpu kubelet.sock >/run/gpu.calls &
"$TOOLS/device-plugin" usb usb.sock >/run/usb.calls &
usb_plugin=$!

kubectl create --validate=false -f "${data:?}/csi.yaml"
# The reference has no controller that binds claims.
kubectl patch pv data --type merge -p "{\"spec\": {\"claimRef\": {\"uid\": \"$(field pvc/data '{.metadata.uid}')\"}}}"
kubectl patch pvc data --subresource status --type merge \
    -p '{"status": {"phase": "Bound", "capacity": {"storage": "1Mi"}}}'
journal=/var/lib/kubelet/plugins/csi.mesh.test/journal

has_devices() {
    is node/compare '{.status.allocatable.mesh\.test/gpu} {.status.allocatable.mesh\.test/usb}' "^$1 $2\$"
}

# has_lines FILE TEXT COUNT
has_lines() {
    [ -e "$1" ] && [ "$(grep -c "^$2" "$1")" -ge "$3" ]
}

# Creates a pod with the volume and a device of each plugin. It notes its devices at each start, and exits on request.
user() {
    script="cd /run/shared; echo \$gpu \$usb >>$1; echo $1 >>/volume/users; cat $1.exit"
    mkfifo "/run/shared/$1.exit"
    volume='persistentVolumeClaim: {claimName: data}' \
        pod "$1" "$script" 'resources: {limits: {mesh.test/gpu: 1, mesh.test/usb: 1}}'
}

await has_devices 2 2
await has_lines $journal registered 1
user first
ready first
fact "device calls before the restart" "$(cat /run/gpu.calls)"

stop_agent
sleep "$(pick 0 3 10)"
start_agent
holds "a plugin that watches kubelet.sock returns" 60 has_lines /run/gpu.calls ListAndWatch 2
holds "a plugin that watches its own socket returns" 60 has_lines /run/usb.calls ListAndWatch 2
holds "the CSI driver returns" 60 has_lines $journal 'registered true' 2
settle
holds "the devices are allocatable" 30 has_devices 2 2
fact "CSI drivers" "$(field csinode/compare '{.spec.drivers}')"
holds "the volume was unmounted" 0 has_lines $journal un 1
record_pods "after the restart"

user second
holds "a new pod starts" 60 test -s /run/shared/second
fact "devices in use" "$(cat /run/shared/first /run/shared/second | xargs -n 1 | sort)"

: >/run/shared/first.exit
holds "a container restarts" 60 has_lines /run/shared/first gpu 2
fact "sets of devices of that container" "$(sort -u /run/shared/first | wc -l)"
fact "users of the volume" "$(kubectl exec second -- sh -c 'sleep 1; cat /volume/users')"

kill $usb_plugin
holds "a stopped plugin has no devices" 60 has_devices 2 0
: >/run/shared/first.exit
holds "a container restarts without its plugin" 30 has_lines /run/shared/first gpu 3

# The next agent must finish the clean-up.
kubectl delete pod first second --wait=false
stop_agent
start_agent
holds "the volume is unstaged" 120 has_lines $journal unstage 1
holds "the pods are deleted" 60 is pods '{.items[*].metadata.name}' '^driver$'
fact "mounts of the volume" "$(grep -c 'csi-data/data ' /proc/self/mountinfo)"
