//! The settings of outgoing HTTP requests, and the responses of registries.

use http_client::{NoProxy, Origin, Proxy};

use super::{text, texts};
use crate::Target;

pub(super) const REGISTRY: Target = Target {
    name: "registry response",
    run: container_runtime::fuzz::registry_response,
    seeds: || {
        texts(&[
            r#"Basic realm="a\"b", Bearer realm="https://a.test/t",service=a,scope="x y""#,
            r#"{"manifests":[{"digest":"d","annotations":{"a":null},"platform":{"architecture":"arm"}}]}"#,
            r#"{"config":{"digest":"d","cmd":[null],"Volumes":{"/a":{}}},"layers":[],"rootfs":null}"#,
        ])
    },
};

pub(super) const REGISTRIES_FILE: Target = Target {
    name: "registries.yaml",
    run: container_runtime::fuzz::registries_file,
    seeds: || {
        texts(&[
            "mirrors:\n  '*':\n    endpoint: ['http://[::1]:5000/v2/a', localhost:1]\n    rewrite: {'^a/(.*)': b/$1}\n",
            "configs:\n  https://a.test/v2: &a\n    auth: {auth: dTpw}\n    tls: {key_file: k, x: 1}\n  b.test: *a\n",
        ])
    },
};

/// A malformed entry of `NO_PROXY` must not affect the next one.
pub(super) const PROXY: Target = Target {
    name: "proxy variables",
    run: |bytes| {
        _ = Proxy::parse("HTTPS_PROXY", &text(bytes));

        let server = Origin { is_tls: true, host: "a.test".into(), port: 443 };
        assert!(NoProxy::parse(&format!("{},a.test", text(bytes))).matches(&server));
    },
    seeds: || texts(&["*.b.test:80, .c,10.0.0.0/8,[::1]:443", "socks5://u:p%40@[::1]:1080"]),
};
