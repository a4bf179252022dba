//! Policies for namespace `x`, with the expected traffic to and from its pod `a`. They cover what Kubernetes' own tests
//! require of a policy implementation.

/// A test case with one set of policies.
pub(crate) struct PolicyCase {
    /// The description.
    pub(crate) name: &'static str,
    /// The policy specs. `IP(xa)` is replaced with that pod's address.
    pub(crate) policies: &'static [&'static str],
    /// The pods that reach `x/a` on ports 80 and 81, then the pods that it reaches on those ports.
    pub(crate) expect: [&'static str; 4],
}

/// The usual policy that allows DNS.
pub(crate) const NAMES: &str = r#"{ podSelector: {}, policyTypes: [Egress], egress: [{
  to: [{ namespaceSelector: { matchLabels: { kubernetes.io/metadata.name: kube-system } }, podSelector: { matchLabels: { k8s-app: kube-dns } } }],
  ports: [{ protocol: UDP, port: 53 }, { protocol: TCP, port: 53 }] }] }"#;

const ALL: &str = "xb xc ya yb yc za zb zc";
const OUTSIDE: &str = "ya yb yc za zb zc";

const fn row(name: &'static str, policies: &'static [&'static str], expect: [&'static str; 4]) -> PolicyCase {
    PolicyCase { name, policies, expect }
}

pub(crate) const ROWS: &[PolicyCase] = &[
    row("without policies all pods reach each other", &[], [ALL; 4]),
    row("default deny ingress", &["{ podSelector: {} }"], ["", "", OUTSIDE, OUTSIDE]),
    row("default deny all", &["{ podSelector: {}, policyTypes: [Ingress, Egress] }"], [""; 4]),
    row("default deny egress", &["{ podSelector: {}, policyTypes: [Egress] }"], [OUTSIDE, OUTSIDE, "", ""]),
    row(
        "pods by label, and a port",
        &[
            "{ podSelector: { matchLabels: { pod: a } }, ingress: [{ from: [{ podSelector: { matchLabels: { pod: b } } }], ports: [{ port: 80 }] }] }",
        ],
        ["xb", "", ALL, ALL],
    ),
    row(
        "namespaces by expression, or pods in the policy's namespace",
        &[
            "{ podSelector: { matchLabels: { pod: a } }, ingress: [{ from: [{ namespaceSelector: { matchExpressions: [{ key: ns, operator: NotIn, values: [x, 'y'] }] } }, { podSelector: { matchLabels: { pod: c } } }] }] }",
        ],
        ["xc za zb zc", "xc za zb zc", ALL, ALL],
    ),
    row(
        "pods of other namespaces by both labels",
        &[
            "{ podSelector: { matchLabels: { pod: a } }, ingress: [{ from: [{ namespaceSelector: { matchLabels: { ns: 'y' } }, podSelector: { matchExpressions: [{ key: pod, operator: In, values: [a, b] }] } }] }] }",
        ],
        ["ya yb", "ya yb", ALL, ALL],
    ),
    row(
        "policies are additive, and one selector matches all pods of all namespaces",
        &[
            "{ podSelector: {} }",
            "{ podSelector: { matchLabels: { pod: a } }, ingress: [{ from: [{ podSelector: { matchLabels: { pod: b } } }] }] }",
            "{ podSelector: { matchLabels: { pod: a } }, ingress: [{ from: [{ namespaceSelector: {} }], ports: [{ port: 80, endPort: 80 }] }] }",
        ],
        [ALL, "xb", OUTSIDE, OUTSIDE],
    ),
    row(
        "named ports for ingress and egress",
        &[
            "{ podSelector: { matchLabels: { pod: a } }, policyTypes: [Ingress, Egress], ingress: [{ ports: [{ port: serve-80 }] }], egress: [{ ports: [{ port: serve-81 }] }] }",
        ],
        [ALL, "", "", ALL],
    ),
    row(
        "protocols are distinguished",
        &[
            "{ podSelector: { matchLabels: { pod: a } }, ingress: [{ ports: [{ port: 80, protocol: SCTP }, { port: 81, protocol: UDP }] }] }",
        ],
        ["", "", ALL, ALL],
    ),
    row(
        "an ipBlock with exceptions, extended by another policy",
        &[
            "{ podSelector: { matchLabels: { pod: a } }, policyTypes: [Egress], egress: [{ to: [{ ipBlock: { cidr: 10.42.0.0/16, except: [IP(yb)/32, IP(yc)/32] } }] }] }",
            "{ podSelector: { matchLabels: { pod: a } }, policyTypes: [Egress], egress: [{ to: [{ ipBlock: { cidr: IP(yb)/32 } }], ports: [{ port: 80 }] }] }",
        ],
        [ALL, ALL, "xb xc ya yb za zb zc", "xb xc ya za zb zc"],
    ),
    row(
        "a port range",
        &["{ podSelector: { matchLabels: { pod: a } }, ingress: [{ ports: [{ port: 81, endPort: 90 }] }] }"],
        ["", ALL, ALL, ALL],
    ),
    row("deleted policies no longer apply", &[], [ALL; 4]),
];
