//! Tests that every Ingress keeps working, with its password, when the real Traefik is installed and removed.
//!
//! If `TRAEFIK_CHART` names a copy of Traefik's chart, Helm installs that instead of `traefik.yaml`.

use std::env;
use std::path::Path;

use anyhow::{Context, Result};
use cluster::{Program, step};
use serde_json::json;
use testkit::image::Image;

use super::{Lab, PROPAGATION_LIMIT, create_certificate, expect_status};

const MANIFEST: &str = include_str!("traefik.yaml");
const ROUTES: &str = include_str!("routes.yaml");

/// Chart values for the test's image, which is on one node.
const IMAGE_VALUES: &str =
    r"--set image.registry=mesh.test,image.tag=v3.7.1,nodeSelector.kubernetes\.io/hostname=node-1";

/// The chart values of k3s that concern scheduling and traffic.
const K3S_VALUES: &str = "--set priorityClassName=system-cluster-critical,service.spec.ipFamilyPolicy=PreferDualStack,\
                          providers.kubernetesIngress.publishedService.enabled=true";

const PASSWORD: &str = "--annotation=nginx.ingress.kubernetes.io/auth-type=basic --annotation=nginx.ingress.kubernetes.io/auth-secret=users";

const ALLOWLIST: &str = "--annotation=traefik.ingress.kubernetes.io/router.middlewares=default-pods@kubernetescrd";

/// Traefik waits until all of these kinds are served.
const KINDS: [&str; 10] = [
    "IngressRoute",
    "IngressRouteTCP",
    "IngressRouteUDP",
    "Middleware",
    "MiddlewareTCP",
    "ServersTransport",
    "ServersTransportTCP",
    "TLSOption",
    "TLSStore",
    "TraefikService",
];

fn import_image(lab: &Lab) -> Result<()> {
    let path = env::var_os("PATH").unwrap_or_default();
    let binary = env::split_paths(&path).map(|directory| directory.join("traefik")).find(|file| file.is_file());
    let binary = std::fs::read(binary.context("traefik is not on the PATH")?)?;

    // conda-forge's build needs the dynamic loader, which `ldd` lists only for a binary with libraries.
    let base = Image::program("mesh.test/traefik:v3.7.1", Path::new("/bin/true"))?;
    let image = base.file("traefik", &binary, 0o755)?.set("Entrypoint", json!(["/traefik"]));
    lab.sandbox.import_on(&["node-1".to_owned()], "traefik", image)
}

fn define_kinds(lab: &Lab) -> Result<()> {
    for kind in KINDS {
        let plural = format!("{}s", kind.to_lowercase());
        let schema = json!({ "openAPIV3Schema": { "type": "object", "x-kubernetes-preserve-unknown-fields": true } });
        let definition = json!({
            "apiVersion": "apiextensions.k8s.io/v1",
            "kind": "CustomResourceDefinition",
            "metadata": { "name": format!("{plural}.traefik.io") },
            "spec": {
                "group": "traefik.io",
                "scope": "Namespaced",
                "names": { "plural": plural, "kind": kind },
                "versions": [{ "name": "v1alpha1", "served": true, "storage": true, "schema": schema }],
            },
        });

        lab.kubectl.prints("create -f -", &definition.to_string(), &["created"])?;
    }

    lab.run("wait crd --all --for=condition=Established")
}

fn helm(lab: &Lab, arguments: &str) -> Result<()> {
    let helm = Program::new(Path::new("helm"), arguments).env("HOME", lab.sandbox.root());
    helm.env("KUBECONFIG", lab.sandbox.kubeconfig("node-1")).run()?.prints(&[]).map(drop)
}

fn install(lab: &Lab, values: &str) -> Result<()> {
    match env::var("TRAEFIK_CHART") {
        Ok(chart) => helm(lab, &format!("install traefik {chart} -n kube-system --skip-crds {IMAGE_VALUES} {values}"))?,
        Err(_) => _ = lab.kubectl.prints("apply -n kube-system -f -", MANIFEST, &[])?,
    }

    lab.kubectl.becomes("get -n kube-system deployment traefik", &["1/1"], 3 * PROPAGATION_LIMIT).map(drop)
}

fn uninstall(lab: &Lab) -> Result<()> {
    match env::var("TRAEFIK_CHART") {
        Ok(_) => helm(lab, "uninstall traefik -n kube-system")?,
        Err(_) => _ = lab.kubectl.prints("delete -n kube-system -f -", MANIFEST, &[])?,
    }

    lab.becomes("get ingress admin site -o jsonpath={..ingressClassName}", &["traefik traefik"])?;
    expect_status(&lab.nodes, "http://route.test/", 404)?;
    expect_ingresses(lab, &lab.nodes)
}

fn expect_password(lab: &Lab, url: &str) -> Result<()> {
    expect_status(&lab.nodes, &format!("-k -u ann:secret {url}"), 200)?;
    expect_status(&lab.nodes, &format!("-k {url}"), 401)
}

/// Checks the Ingresses from before the installation. The class `traefik` is at `class_addresses`.
fn expect_ingresses(lab: &Lab, class_addresses: &[String]) -> Result<()> {
    lab.expect_addresses("classless", &lab.nodes)?;
    lab.expect_addresses("traefik", class_addresses)?;

    for scheme in ["http", "https"] {
        expect_status(class_addresses, &format!("-k {scheme}://traefik.test/"), 200)?;
        expect_status(&lab.nodes, &format!("-k {scheme}://classless.test/"), 200)?;
        expect_status(&lab.nodes, &format!("-k {scheme}://site.test/"), 200)?;
        expect_status(&lab.nodes, &format!("-k {scheme}://pods.test/"), 403)?;
        expect_password(lab, &format!("{scheme}://site.test/admin/"))?;
        expect_password(lab, &format!("{scheme}://nginx.test/"))?;
    }

    Ok(())
}

fn expect_traefik_at(addresses: &[String]) -> Result<()> {
    expect_status(addresses, "http://route.test/", 200)?;
    expect_status(addresses, "-k https://route.test/", 200)?;

    // This connection ends at Traefik, which must not know the protected host.
    expect_status(addresses, "-k -H Host:site.test https://route.test/admin/", 404)
}

#[test]
fn ingresses_keep_working_beside_traefik() {
    let lab = Lab::start("traefik").unwrap();
    let trust = create_certificate(&lab, "*.home.test").unwrap();
    import_image(&lab).unwrap();

    step("Mesh serves the Ingresses, and reports the IngressRoute", || {
        lab.run("create ingress classless --rule=classless.test/*=web:80")?;
        lab.run("create ingress traefik --class=traefik --rule=traefik.test/*=web:80")?;
        lab.run("create ingress site --class=traefik --rule=site.test/*=web:80")?;
        lab.run(&format!("create ingress admin --class=traefik --rule=site.test/admin*=web:80 {PASSWORD}"))?;
        lab.run(&format!("create ingress nginx --class=nginx --rule=nginx.test/*=web:80 {PASSWORD}"))?;
        define_kinds(&lab)?;
        lab.kubectl.prints("apply -f -", ROUTES, &["created"])?;
        lab.run(&format!("create ingress pods --class=traefik --rule=pods.test/*=web:80 {ALLOWLIST}"))?;
        lab.run("create ingress wildcard --rule=mesh.home.test/*=web:80,tls=tls")?;

        lab.becomes("get events", &["NoController", "ingressroute/route"])?;
        expect_ingresses(&lab, &lab.nodes)
    });
    step("without a pool, both share the nodes' ports", || {
        install(&lab, "")?;

        expect_traefik_at(&lab.nodes)?;
        expect_status(&lab.nodes, "-k -H Host:route.test https://classless.test/", 200)?;
        expect_ingresses(&lab, &lab.nodes)
    });
    step("one HTTP/2 connection reaches the hosts of both", || {
        let request = format!(
            "-s -m 5 --noproxy * {trust} --connect-to ::{}: https://route.home.test/ \
             -w [%{{http_code}},h%{{http_version}},new=%{{num_connects}}]",
            lab.nodes[1]
        );

        let curl = Program::new(Path::new("curl"), &format!("{request} --next {request} -H Host:mesh.home.test"));
        curl.run()?.prints(&["[200,h2,new=1][200,h2,new=0]"])
    });
    step("an allowlist that Traefik cannot enforce is reported", || {
        lab.becomes("get events", &["AllowlistIneffective"])
    });
    step("later writes do not give Traefik a protected Ingress", || {
        let create = format!("create ingress late --rule=late.test/*=web:80 {PASSWORD}");
        let reapply = r#"patch ingress site -p {"spec":{"ingressClassName":"traefik"}}"#;
        for write in [create.as_str(), reapply] {
            lab.kubectl.prints(&format!("{write} -o jsonpath={{.spec.ingressClassName}}"), "", &["mesh"])?;
        }

        expect_password(&lab, "http://late.test/")
    });
    step("removing Traefik hands the ports and the class back", || uninstall(&lab));
    step("with a pool, Traefik has its own address", || {
        let address = [lab.create_pool()?];
        install(&lab, K3S_VALUES)?;

        expect_traefik_at(&address)?;
        expect_status(&lab.nodes, "http://route.test/", 404)?;
        expect_ingresses(&lab, &address)
    });
    step("removing Traefik moves the class back to the nodes", || uninstall(&lab));
}
