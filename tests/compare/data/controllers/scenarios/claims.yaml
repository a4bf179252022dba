# The binding, protection and release of volumes. Each volume has another size, so that the best match is unique.
parts:
- &modes {oneOf: [[ReadWriteOnce], [ReadWriteOnce], [ReadWriteMany], [ReadWriteOnce, ReadWriteMany]]}
- &mode {oneOf: [null, null, null, null, Block]}
- &volume
  storageClassName: "CASE<||||-other>"
  accessModes: *modes
  volumeMode: *mode
  persistentVolumeReclaimPolicy: "<Retain|Delete>"
  claimRef: {oneOf: [null, null, null, {namespace: CASE, name: "<a|b>"}]}
  csi: {driver: disk.example.com, volumeHandle: handle}
- &labels {labels: {tier: "<fast|slow>"}, annotations: {pv.kubernetes.io/provisioned-by: {oneOf: [null, disk.example.com]}}}
- &claim
  spec:
    storageClassName: CASE
    accessModes: *modes
    volumeMode: *mode
    resources: {requests: {storage: "<1Gi|1Gi|1500Mi|3Gi>"}}
    selector: {oneOf: [null, null, null, {matchLabels: {tier: fast}}]}
    volumeName: {oneOf: [null, null, null, "CASE-<1|2|3>"]}
- &class {provisioner: "<disk.example.com|kubernetes.io/no-provisioner>", allowVolumeExpansion: true, volumeBindingMode: "<Immediate|Immediate|WaitForFirstConsumer>"}
setup:
- {create: "StorageClass/CASE<||-other>", with: *class}
- - {create: PersistentVolume/CASE-1, with: {metadata: *labels, spec: {<<: *volume, capacity: {storage: 1Gi}, claimRef: null}}}
  - {create: PersistentVolume/CASE-2, with: {metadata: *labels, spec: {<<: *volume, capacity: {storage: 2Gi}, claimRef: null}}}
  - {create: PersistentVolume/CASE-3, with: {metadata: *labels, spec: {<<: *volume, capacity: {storage: 3Gi}}}}
- {create: PersistentVolumeClaim/a, with: *claim}
edits:
- {create: "PersistentVolumeClaim/<a|b>", with: *claim}
- {create: "PersistentVolumeClaim/<a|b>", with: *claim}
- create: PersistentVolume/CASE-4
  with: {spec: {<<: *volume, capacity: {storage: 4Gi}, claimRef: {kind: PersistentVolumeClaim, namespace: CASE, name: "<a|b>", uid: UID}}}
- {delete: "<PersistentVolumeClaim|PersistentVolumeClaim|PersistentVolume|Pod>/*"}
- {patch: PersistentVolume/*, with: {metadata: {finalizers: null}}}
- {patch: PersistentVolume/*, matching: Released, with: {spec: {claimRef: {oneOf: [null, {uid: null, resourceVersion: null}]}}}}
- {patch: PersistentVolume/*, with: {spec: {persistentVolumeReclaimPolicy: "<Retain|Delete>"}}}
- {patch: PersistentVolumeClaim/*, with: {spec: {resources: {requests: {storage: 5Gi}}}}}
- {patch: PersistentVolumeClaim/*, with: {metadata: {annotations: {volume.kubernetes.io/selected-node: east}}}}
- create: "Pod/<p|q>"
  with:
    spec:
      containers: [{name: main, image: "<one|one|pending>"}]
      volumes:
      - oneOf:
        - {name: data, persistentVolumeClaim: {claimName: "<a|b>"}}
        - name: data
          ephemeral:
            volumeClaimTemplate:
              metadata: {labels: {team: red}}
              spec: {storageClassName: CASE, accessModes: [ReadWriteOnce], resources: {requests: {storage: 9Gi}}}
- {patch: Pod/*, with: {metadata: {annotations: {exit: "0"}}}}
