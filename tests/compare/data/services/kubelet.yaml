apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
# For hosts without CAP_SYS_RESOURCE.
featureGates: {KubeletInUserNamespace: true}
oomScoreAdj: 0
enableServer: false
authentication: {webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
enforceNodeAllocatable: []
volumePluginDir: /run/flex
failSwapOn: false
failCgroupV1: false
clusterDNS: [10.43.0.10]
evictionHard: {memory.available: 100Mi}
