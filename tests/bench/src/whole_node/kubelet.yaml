# Upstream's defaults, except for what a node inside namespaces needs. Periods and rate limits are unchanged.
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
# For hosts without CAP_SYS_RESOURCE.
featureGates: { KubeletInUserNamespace: true }
oomScoreAdj: 0
enableServer: false
authentication: { webhook: { enabled: false } }
authorization: { mode: AlwaysAllow }
cgroupRoot: /mesh-compare
volumePluginDir: /run/flex
failSwapOn: false
failCgroupV1: false
makeIPTablesUtilChains: false
clusterDNS: [10.43.0.10]
