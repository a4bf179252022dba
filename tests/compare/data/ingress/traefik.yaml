# The entry points and providers that k3s configures.
entryPoints:
  web: { address: ":8000" }
  websecure: { address: ":8443", http: { tls: {} } }
providers:
  kubernetesCRD: { allowEmptyServices: true, throttleDuration: 50ms }
  kubernetesIngress: { ingressClass: CLASS, allowEmptyServices: true, throttleDuration: 50ms }
  # The default would delay every round by two seconds.
  providersThrottleDuration: 50ms
global: { checkNewVersion: false, sendAnonymousUsage: false }
