# Both nodes get these settings. Mesh ignores the fields that it does not have.
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
featureGates:
  # For hosts without CAP_SYS_RESOURCE.
  KubeletInUserNamespace: true
  # On by default in 1.36, but not in 1.34.
  ContainerRestartRules: true
  HostnameOverride: true
  KubeletCrashLoopBackOffMax: true
  KubeletEnsureSecretPulledImages: true
enableServer: false
authentication: {webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
cgroupRoot: /mesh-compare
volumePluginDir: /run/flex
oomScoreAdj: 0
failSwapOn: false
failCgroupV1: false
makeIPTablesUtilChains: false
clusterDNS: [10.43.0.10]
clusterDomain: cluster.local
evictionHard: {memory.available: 100Mi}
systemReserved: {memory: 256Mi}

# Shorter waits, and no rate limits that would drop events or fail pulls.
crashLoopBackOff: {maxContainerRestartPeriod: 3s}
syncFrequency: 6s
serializeImagePulls: false
registryPullQPS: 0
eventRecordQPS: 1000
eventBurst: 1000
kubeAPIQPS: 1000
kubeAPIBurst: 1000
