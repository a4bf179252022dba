//! Tests how a node protects itself: cluster-wide kubelet settings, sysctls, disk limits and subPaths. Also tests
//! extended resources that clients add to a node.

use cluster::{KubectlCase, becomes, row, with};

const PODS: &str = include_str!("guarded.yaml");

const CONFIG: &str = r#"
apiVersion: v1
kind: ConfigMap
metadata: { name: kubelet-config, namespace: kube-system }
data:
  kubelet: |
    kind: KubeletConfiguration
    apiVersion: kubelet.config.k8s.io/v1beta1
    seccompDefault: true
    allowedUnsafeSysctls: ["kernel.msg*", "vm.*"]
"#;

/// Applied before any pod exists.
pub(crate) const SETTINGS: &[KubectlCase] = &[
    with("apply -f -", CONFIG, &["configmap/kubelet-config created"]),
    becomes("get events", &["InvalidKubeletConfig", "the sysctls \"vm.*\" are not known to be namespaced"]),
    row(
        r#"patch node node-1 --subresource=status -p '{"status":{"capacity":{"example.com/dongle":"4"}}}'"#,
        &["node/node-1 patched"],
    ),
];

/// What pods are allowed and denied.
pub(crate) const GUARDED: &[KubectlCase] = &[
    with("apply -n NS -f -", PODS, &["pod/tuned created"]),
    row("wait -n NS --for=condition=Ready pod/tuned --timeout=90s", &["condition met"]),
    row(
        "exec -n NS tuned -- cat /proc/sys/net/ipv4/ip_unprivileged_port_start /proc/sys/kernel/msgmax",
        &["80\n65536\n"],
    ),
    row("exec -n NS tuned -- grep Seccomp: /proc/self/status", &["Seccomp:\t2"]),
    becomes("get -n NS pod untuned", &["SysctlForbidden"]),
    row(
        "describe -n NS pod untuned",
        &["Pod was rejected: forbidden sysctl: \"net.core.somaxconn\" not allowlisted", "Warning  SysctlForbidden"],
    ),
    becomes("get -n NS pod parts", &["CreateContainerConfigError"]),
    becomes(
        "describe -n NS pod parts",
        &["Error: failed to prepare subPath for volumeMount \"all\" of container \"without\""],
    ),
    becomes("exec -n NS parts -c within -- cat /in/file /file", &["here\nhere\n"]),
    row("exec -n NS parts -c within -- ls /all/of", &["parts"]),
    // A resolved subPath stays mounted even if its path now leads elsewhere.
    row(
        "exec -n NS parts -c within -- sh -c 'mv /all/in /all/was; ln -s /etc /all/in; touch /in/new; ls /all/was'",
        &["new"],
    ),
    // The table would show the container's exit status instead.
    becomes("get -n NS pod fills-a-volume -o 'jsonpath={.status.phase} {.status.reason}'", &["Failed Evicted"]),
    row("describe -n NS pod fills-a-volume", &["Usage of EmptyDir volume \"scratch\" exceeds the limit \"1Mi\"."]),
    becomes("get -n NS events", &["Evicted"]),
    becomes(
        "describe -n NS pod fills-its-layer",
        &["Pod ephemeral local storage usage exceeds the total limit of containers 2Mi."],
    ),
    row("get node node-1 -o jsonpath={.status.capacity}", &[r#""example.com/dongle":"4""#, r#""cpu""#]),
    row("get node node-1 -o jsonpath={.status.allocatable}", &[r#""example.com/dongle":"4""#, r#""cpu""#]),
];
