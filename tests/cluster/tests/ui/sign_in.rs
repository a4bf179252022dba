//! `mesh ui` with each kind of credential that a kubeconfig can have.

use anyhow::{Context, Result};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use cluster::{Sandbox, mesh};
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
use serde_json::{Value, json};

/// The identity provider, which the script serves in the node's network namespace.
const ISSUER: &str = "https://127.0.0.1:8443";

/// The year 2100, in Unix seconds.
const EXPIRY: u64 = 4_102_444_800;

#[test]
fn every_user_signs_in_with_only_their_own_permissions() {
    let sandbox = Sandbox::start("ui-sign-in", 1).unwrap();
    let client = sandbox.newest("node-1");
    let kubectl = |arguments: &str| client.prints(arguments, "", &[]).unwrap();

    kubectl("create configmap visible");
    kubectl("create rolebinding viewers --clusterrole=view --group=viewers --serviceaccount=default:default");
    let id_token = set_up_provider(&sandbox, "sue").unwrap();
    let token = kubectl("create token default").trim().to_owned();

    let issued = sandbox.on("node-1", "kubeconfig --user ann --group viewers -o json").run().unwrap();
    let mut config: Value = serde_json::from_str(&issued.prints(&[]).unwrap()).unwrap();
    let certificate = config["users"][0]["user"].clone();
    let plugin = |token: &str| {
        let output = json!({ "status": { "token": token } }).to_string();
        json!({ "exec": { "apiVersion": "client.authentication.k8s.io/v1", "command": "echo", "args": [output] } })
    };

    for (name, user) in [
        ("certificate", certificate),
        ("token", json!({ "token": token })),
        ("plugin", plugin(&token)),
        ("sign-on-plugin", plugin(&id_token)),
        ("sign-on-provider", json!({ "auth-provider": { "name": "oidc", "config": { "id-token": id_token } } })),
    ] {
        config["users"][0]["user"] = user;
        std::fs::write(sandbox.root().join(name), config.to_string()).unwrap();
    }

    let arguments = [mesh().to_str().unwrap(), sandbox.root().to_str().unwrap()];
    super::run_script(&sandbox, "sign_in.py", &arguments).unwrap();

    // An administrator can turn it off.
    kubectl("delete clusterrolebinding mesh:dashboard-user");
    let ui = || cluster::Program::new(mesh(), "ui --kubeconfig").arg(sandbox.root().join("certificate"));
    cluster::eventually("the denial", super::LIMIT, || ui().run()?.fails_with(&["forbidden", "ann"])).unwrap();
}

/// Writes the provider's files, makes the cluster trust it, and returns an ID token for a user in the group `viewers`.
fn set_up_provider(sandbox: &Sandbox, user: &str) -> Result<String> {
    let random = SystemRandom::new();
    let algorithm = &ECDSA_P256_SHA256_FIXED_SIGNING;
    let pkcs8 = EcdsaKeyPair::generate_pkcs8(algorithm, &random).ok().context("cannot generate a key")?;
    let key = EcdsaKeyPair::from_pkcs8(algorithm, pkcs8.as_ref(), &random).ok().context("invalid key")?;

    // One document serves as both the discovery document and the key set.
    let (x, y) = key.public_key().as_ref()[1..].split_at(32);
    let published =
        json!({ "kty": "EC", "crv": "P-256", "x": URL_SAFE_NO_PAD.encode(x), "y": URL_SAFE_NO_PAD.encode(y) });
    let document = json!({ "issuer": ISSUER, "jwks_uri": format!("{ISSUER}/keys"), "keys": [published] });
    std::fs::write(sandbox.root().join("provider.json"), document.to_string())?;

    let tls = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
    std::fs::write(sandbox.root().join("provider.pem"), tls.cert.pem() + &tls.signing_key.serialize_pem())?;

    let settings = json!({
        "apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthenticationConfiguration",
        "jwt": [{
            "issuer": { "url": ISSUER, "audiences": ["mesh"], "certificateAuthority": tls.cert.pem() },
            "claimMappings": { "username": { "claim": "sub", "prefix": "sso:" }, "groups": { "claim": "groups", "prefix": "" } },
        }],
    });
    let secret = json!({
        "apiVersion": "v1", "kind": "Secret", "metadata": { "name": "mesh-authentication", "namespace": "kube-system" },
        "stringData": { "config.yaml": settings.to_string() },
    });
    sandbox.newest("node-1").prints("create -f -", &secret.to_string(), &[])?;

    let claims = json!({ "iss": ISSUER, "aud": "mesh", "sub": user, "groups": ["viewers"], "exp": EXPIRY });
    let signed = [json!({ "alg": "ES256" }), claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
    let signature = key.sign(&random, signed.as_bytes()).ok().context("cannot sign the token")?;
    Ok(format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature)))
}
