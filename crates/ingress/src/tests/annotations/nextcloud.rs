//! Tests the manual's recipe for Nextcloud.

use super::*;

const PAGE: &str = include_str!("../../../../../docs/networking/nextcloud.md");

#[tokio::test]
async fn the_recipe_does_what_the_charts_snippet_does() {
    let site = Site { protocol: Protocol::Https, ..Site::new().await };
    let endpoints = vec![(Port::Number(8080), vec![UpstreamEndpoint { address: site.web[0], protocol: None }])];
    site.proxy.set_endpoints([(Name::new("d", "nextcloud"), endpoints)].into(), &[]);

    let recipe = PAGE.split("```").find_map(|block| block.strip_prefix("yaml")).unwrap();
    let recipe = recipe.replace("\n   ", "\n").replace("cloud.example.com", "a.test");
    site.serve_objects(recipe.split("\n---").map(|document| serde_saphyr::from_str(document).unwrap()).collect()).await;

    for (request, expect) in [
        ("/", "1.1 200|strict-transport-security"),
        ("PROPFIND /remote.php/dav/files/ann/data/a%20b", "PROPFIND /remote.php/dav/files/ann/data/a%20b"),
        ("/ocs/v2.php", "1.1 200"),
        ("/robots.txt", "1.1 200"),
        ("PROPFIND /.well-known/caldav", "1.1 301|location: https://a.test/remote.php/dav/"),
        ("/.well-known/carddav", "1.1 301"),
        ("/.well-known/webfinger?resource=ann", "GET /index.php/.well-known/webfinger\n|query: resource=ann"),
        ("/.well-known/host-meta.json", "GET /index.php/.well-known/host-meta.json"),
        ("/config/config.php", "1.1 403"),
        ("//%64ata/ann/files/a", "1.1 403"),
        ("/occ", "1.1 403"),
    ] {
        assert_parts(&site.get_with_tls(request).await, expect);
    }
}

#[test]
fn the_event_for_a_server_snippet_names_the_recipe() {
    let annotations = json!({ "nginx.ingress.kubernetes.io/server-snippet": "server_tokens off;" });
    let report = ingress_core::ingress::read(&json!({ "metadata": { "annotations": annotations } })).report;

    assert!(report.messages()[0].1.contains("docs/networking/nextcloud.md"));
}
