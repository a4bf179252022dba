//! The problems that show only between objects.

use Severity::{Failure, Warning};

use super::*;

fn ingress(id: &str) -> Value {
    let spec = "spec: {ingressClassName: nginx, rules: [{host: a.test, http: {paths: [
        {path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]}";
    object(id, spec)
}

fn gateway_objects() -> Vec<Value> {
    let group = "gateway.networking.k8s.io";
    let custom = |id, yaml| with(object(id, yaml), &format!("apiVersion: {group}/v1"));
    vec![
        definition(group, "GatewayClass", "gatewayclasses"),
        definition(group, "Gateway", "gateways"),
        definition(group, "HTTPRoute", "httproutes"),
        custom("GatewayClass/mesh", "spec: {controllerName: mesh.dev/gateway}"),
        custom("Gateway/b/main", "spec: {gatewayClassName: mesh, listeners: [{name: a, port: 80, protocol: HTTP}]}"),
        custom("HTTPRoute/a/web", "spec: {parentRefs: [{namespace: b, name: main}], rules: [{}]}"),
    ]
}

/// Reviews a working application together with other objects.
fn findings(extra: Vec<Value>) -> Vec<Finding> {
    let mut objects = vec![
        workload("Deployment/a/web", "web"),
        object("Service/a/web", "spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}"),
        ingress("Ingress/a/web"),
    ];
    objects.extend(extra);
    crate::review(&objects, &Clusters::new([]).target)
}

#[test]
fn problems_between_objects_are_found() {
    let claim = |yaml| object("PersistentVolumeClaim/a/c", yaml);
    let balancer = |id, yaml| with(object(id, "spec: {type: LoadBalancer, ports: [{port: 53}]}"), yaml);
    let on_gpu = with(workload("Deployment/a/ml", "ml"), "spec: {template: {spec: {nodeSelector: {gpu: a}}}}");
    let pooled = "metadata: {annotations: {metallb.io/address-pool: internal}}";

    for (extra, severity, text) in [
        (vec![ingress("Ingress/b/web")], Failure, "a.test"),
        (vec![object("Service/a/web", "spec: {ports: [{port: 81}]}")], Failure, "no TCP port 80"),
        (vec![object("NetworkPolicy/a/deny", "spec: {podSelector: {}}")], Failure, "proxy from port 8080"),
        (gateway_objects(), Failure, "Accepted is false"),
        (vec![claim("metadata: {annotations: {pv.kubernetes.io/bind-completed: 'yes'}}")], Failure, "Lost"),
        (vec![claim("spec: {storageClassName: local-path, volumeMode: Block}")], Failure, "cannot provision"),
        (vec![claim("spec: {storageClassName: fast}")], Warning, "StorageClass fast"),
        (vec![owned(claim(""), &object("StatefulSet/a/db", ""))], Failure, "garbage collector"),
        (vec![balancer("Service/a/s", "spec: {loadBalancerIP: 10.0.0.9}")], Warning, "stays pending"),
        (vec![balancer("Service/a/s", pooled)], Warning, "every node's address"),
        (vec![balancer("Service/a/s", ""), balancer("Service/b/s", "")], Warning, "53/TCP"),
        (vec![on_gpu], Failure, "no node matches"),
    ] {
        assert_finding(&findings(extra), severity, text);
    }
}

#[test]
fn objects_that_work_together_have_no_findings() {
    let from_nginx = "spec: {ingress: [{from: [{namespaceSelector: {matchLabels: {name: ingress-nginx}}}]}]}";
    let extra = vec![
        object("NetworkPolicy/a/allow", from_nginx),
        object("PersistentVolume/v", "spec: {storageClassName: manual, capacity: {storage: 2Gi}}"),
        object("PersistentVolumeClaim/a/c", "spec: {storageClassName: manual, resources: {requests: {storage: 1Gi}}}"),
    ];
    assert_eq!(findings(extra), []);
}

/// Returns the JSON pointers of everything below a value.
fn pointers(value: &Value) -> Vec<String> {
    let children: Vec<(String, &Value)> = match value {
        Value::Object(fields) => fields.iter().map(|(key, child)| (key.replace('/', "~1"), child)).collect(),
        Value::Array(items) => items.iter().enumerate().map(|(index, child)| (index.to_string(), child)).collect(),
        _ => Vec::new(),
    };

    let mut found = Vec::new();
    for (key, child) in children {
        found.push(format!("/{key}"));
        found.extend(pointers(child).into_iter().map(|rest| format!("/{key}{rest}")));
    }
    found
}

#[test]
fn a_field_of_the_wrong_type_causes_no_panic() {
    let mut valid = gateway_objects();
    valid.extend([
        ingress("Ingress/a/web"),
        with(workload("StatefulSet/a/web", "web"), "spec: {volumeClaimTemplates: [{spec: {}}]}"),
        object("Service/a/web", "spec: {type: LoadBalancer, selector: {app: web}, ports: [{port: 80}]}"),
        object("PersistentVolume/v", "spec: {}, status: {}"),
    ]);
    let valid = Value::from(valid);

    for pointer in pointers(&valid) {
        for wrong in [json!(7), json!([null])] {
            let mut objects = valid.clone();
            *objects.pointer_mut(&pointer).unwrap() = wrong;
            findings(objects.as_array().unwrap().clone());
        }
    }
}
