//! Tests of the Service that holds the API's stable address.

use super::*;

fn with_api_service(world: World, ip: &str) -> World {
    let object = json!({
        "metadata": { "labels": { "mesh.dev/api-address": "" } },
        "spec": {
            "type": "LoadBalancer",
            "loadBalancerIP": ip,
            "ipFamilies": ["IPv4"],
            "ports": [{ "port": 6443, "protocol": "TCP" }],
        },
        "status": { "loadBalancer": {} },
    });

    let world = world.with(&CONFIG_MAP, NAMESPACE, api_address::NAME, json!({ "data": { "address": ip } }));
    world.with(&SERVICE, NAMESPACE, api_address::NAME, object)
}

#[test]
fn gets_its_address_unless_a_node_has_it() {
    let disabled = pools(nodes(), json!({ "enabled": "false" }));
    let cases = [
        (nodes(), "10.0.0.240", ["mesh-api 10.0.0.240", "a 10.0.0.1,10.0.0.2"]),
        (pool(), "10.0.0.240", ["mesh-api 10.0.0.240", "a 10.0.0.241"]),
        (disabled, "10.0.0.240", ["mesh-api 10.0.0.240", "a "]),
        (nodes(), "10.0.0.1", ["mesh-api NodeAddress", "a 10.0.0.1,10.0.0.2"]),
    ];

    for (world, ip, expected) in cases {
        let mut world = service(world, "a", "80");
        settle(&mut world);

        check(with_api_service(world, ip), &expected);
    }
}

#[test]
fn previous_address_is_not_reported_as_outside_the_pool() {
    let mut world = with_api_service(nodes(), "10.0.0.240");
    settle(&mut world);

    let settings = json!({ "data": { "address": "10.0.0.241" } });
    check(world.with(&CONFIG_MAP, NAMESPACE, api_address::NAME, settings), &["mesh-api 10.0.0.240"]);
}
