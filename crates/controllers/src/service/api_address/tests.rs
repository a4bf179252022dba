//! Tests of the settings, and of the objects that serve the address.

use api::kinds::service_cidr::SERVICE_CIDR;
use api_views::ConfigMap;

use super::settings::{Address, HostError, TLS_SANS_MAX};
use super::*;
use crate::view::Member;
use crate::world::World;

fn cluster() -> World {
    let ranges = json!({ "spec": { "cidrs": ["10.43.0.0/16"] } });
    let mut world = World::default().with(&SERVICE_CIDR, "", "kubernetes", ranges);

    for (name, address) in [("a", "10.0.0.1:6443"), ("b", "10.0.0.2:6443")] {
        let api_addresses = vec![address.parse().unwrap()];
        world = world.member(Member { id: name.into(), name: name.into(), api_addresses, ..Member::default() });
    }

    world.voters(&["a"])
}

fn with_address(world: World, address: &str) -> World {
    world.with(&CONFIG_MAP, NAMESPACE, NAME, json!({ "data": { "address": address } }))
}

fn settle(mut world: World) -> World {
    assert!((0..3).any(|_| world.step(&CONTROLLER, &service_key()).is_empty()), "the controller did not converge");
    world
}

#[test]
fn parses_addresses() {
    let cases = [
        ("10.0.0.9", Ok("10.0.0.9:6443")),
        ("10.0.0.9:443", Ok("10.0.0.9:443")),
        ("fd00::1:443", Ok("[fd00::1:443]:6443")),
        ("[FD00::1]:443", Ok("[fd00::1]:443")),
        ("API.example.com.", Ok("api.example.com:6443")),
        ("10.0.0.9.example.com", Ok("10.0.0.9.example.com:6443")),
        ("10.0.0.24O", Err(HostError::Malformed)),
        ("10.0.0.300", Err(HostError::Malformed)),
        ("10.0.0.9/24", Err(HostError::Malformed)),
        ("*.example.com", Err(HostError::Malformed)),
        ("https://a.test:6443", Err(HostError::Malformed)),
        ("a.test:0", Err(HostError::Port)),
        ("127.0.0.1", Err(HostError::SpecialAddress)),
    ];

    for (text, expected) in cases {
        assert_eq!(text.parse::<Address>().map(|address| address.to_string()), expected.map(String::from), "{text}");
    }
}

#[test]
fn skips_and_reports_invalid_names() {
    let too_many: String = (0..TLS_SANS_MAX + 2).map(|index| format!("n{index} ")).collect();
    let cases = [
        (json!({ "address": "a.test", "tlsSans": "b.test, B.test,fd00::1" }), 3, 0),
        (json!({ "tlsSans": "- a.test\r\n- b.test:6443\r\n- bücher.test" }), 1, 2),
        (json!({ "address": "", "tls-san": "a.test" }), 0, 1),
        (json!({ "clusterName": "home-lab\n" }), 0, 0),
        (json!({ "clusterName": "Home Lab" }), 0, 1),
        (json!({ "tlsSans": too_many }), TLS_SANS_MAX, 1),
    ];

    for (data, names, errors) in cases {
        let settings = ApiSettings::read(ConfigMap::of(&json!({ "data": data })));
        assert_eq!((settings.hosts().count(), settings.errors.len()), (names, errors), "{settings:?}");
    }
}

#[test]
fn service_follows_the_address_and_the_voters() {
    let endpoints = |world: &World| world.object(&ENDPOINT_SLICE, NAMESPACE, NAME)["endpoints"].clone();
    let only = |node: &str, ip: &str| {
        let hints = json!({ "forNodes": [{ "name": node }] });
        json!([{ "addresses": [ip], "conditions": { "ready": true }, "nodeName": node, "hints": hints }])
    };

    let world = settle(with_address(cluster(), "10.0.0.8"));
    assert_eq!(endpoints(&world), only("a", "10.0.0.1"));

    let world = settle(with_address(world.voters(&["b"]), "10.0.0.9:443"));
    let service = world.object(&SERVICE, NAMESPACE, NAME);
    assert_eq!(endpoints(&world), only("b", "10.0.0.2"));
    assert_eq!(service["spec"]["loadBalancerIP"], "10.0.0.9");
    assert_eq!(service["spec"]["ports"][0]["port"], 443);

    let world = settle(with_address(world, "api.test"));
    assert!(world.get(&SERVICE, NAMESPACE, NAME).is_none());
}

#[test]
fn reports_an_address_that_cannot_have_a_service() {
    let name_taken = || cluster().with(&SERVICE, NAMESPACE, NAME, json!({}));
    let cases = [(cluster(), "fd00::9", 1), (name_taken(), "10.0.0.9", 1), (name_taken(), "", 0)];

    for (world, address, events) in cases {
        let world = with_address(world, address);
        assert!(sync(&world).is_none(), "{address}");
        assert_eq!(report_invalid(&world).len(), events, "{address}");
    }
}
