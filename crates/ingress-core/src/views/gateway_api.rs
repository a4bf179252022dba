//! The fields of the Gateway API that Mesh reads. See <https://gateway-api.sigs.k8s.io/reference/spec/>.

use api_json::Value;
use api_views::ObjectMeta;

super::views! {
    GatewayClass {
        controller_name: &'a str = "/spec/controllerName",
    }

    /// A Gateway, or a ListenerSet, which has only listeners and a parent.
    Gateway {
        metadata: &'a ObjectMeta = "/metadata",
        class_name: &'a str = "/spec/gatewayClassName",
        listeners: Vec<Listener<'a>> = "/spec/listeners",
        addresses: Vec<Address<'a>> = "/spec/addresses",
        parameters: Reference<'a> = "/spec/infrastructure/parametersRef",
        infrastructure_labels: &'a Value = "/spec/infrastructure/labels",
        infrastructure_annotations: &'a Value = "/spec/infrastructure/annotations",
        default_tls: FrontendTls<'a> = "/spec/tls/frontend/default",
        tls_per_port: Vec<PortTls<'a>> = "/spec/tls/frontend/perPort",
        client_certificate: Option<Reference<'a>> = "/spec/tls/backend/clientCertificateRef",
        allowed_listeners: Namespaces<'a> = "/spec/allowedListeners/namespaces",
        parent: Reference<'a> = "/spec/parentRef",
    }

    Address {
        type_: &'a str = "/type",
        value: &'a str = "/value",
    }

    PortTls {
        port: Option<u16> = "/port",
        tls: Option<FrontendTls<'a>> = "/tls",
    }

    FrontendTls {
        validation: Option<FrontendValidation<'a>> = "/validation",
    }

    FrontendValidation {
        ca_certificate_refs: Vec<Reference<'a>> = "/caCertificateRefs",
        mode: &'a str = "/mode",
    }

    Namespaces {
        from: &'a str = "/from",
        selector: Option<&'a Value> = "/selector",
    }

    BackendTlsPolicy {
        metadata: &'a ObjectMeta = "/metadata",
        target_refs: Vec<ParentRef<'a>> = "/spec/targetRefs",
        ca_certificate_refs: Vec<Reference<'a>> = "/spec/validation/caCertificateRefs",
        well_known_cas: &'a str = "/spec/validation/wellKnownCACertificates",
        hostname: &'a str = "/spec/validation/hostname",
        subject_alt_names: Vec<SubjectAltName<'a>> = "/spec/validation/subjectAltNames",
        ancestor_statuses: Vec<ParentStatus<'a>> = "/status/ancestors",
    }

    SubjectAltName {
        type_: &'a str = "/type",
        hostname: &'a str = "/hostname",
        uri: &'a str = "/uri",
    }

    Listener {
        name: &'a str = "/name",
        hostname: &'a str = "/hostname",
        port: Option<u16> = "/port",
        protocol: &'a str = "/protocol",
        tls_mode: &'a str = "/tls/mode",
        certificate_refs: Vec<Reference<'a>> = "/tls/certificateRefs",
        allowed_kinds: Vec<Reference<'a>> = "/allowedRoutes/kinds",
        allowed_namespaces: Namespaces<'a> = "/allowedRoutes/namespaces",
    }

    /// The fields that all references to objects and kinds have in common.
    Reference {
        group: &'a str = "/group",
        kind: &'a str = "/kind",
        namespace: &'a str = "/namespace",
        name: &'a str = "/name",
    }

    ReferenceGrant {
        from: Vec<Reference<'a>> = "/spec/from",
        to: Vec<Reference<'a>> = "/spec/to",
    }

    /// A route of any kind.
    Route {
        kind: &'a str = "/kind",
        metadata: &'a ObjectMeta = "/metadata",
        hostnames: Vec<String> = "/spec/hostnames",
        parent_refs: Vec<ParentRef<'a>> = "/spec/parentRefs",
        rules: Vec<Rule<'a>> = "/spec/rules",
        parent_statuses: Vec<ParentStatus<'a>> = "/status/parents",
    }

    ParentRef {
        target: Reference<'a> = "",
        section_name: &'a str = "/sectionName",
        port: Option<u64> = "/port",
    }

    ParentStatus {
        controller_name: &'a str = "/controllerName",
    }

    Rule {
        http_matches: Vec<HttpMatch<'a>> = "/matches",
        grpc_matches: Vec<GrpcMatch<'a>> = "/matches",
        filters: Vec<Filter<'a>> = "/filters",
        backend_refs: Vec<BackendRef<'a>> = "/backendRefs",
        request_timeout: &'a str = "/timeouts/request",
        backend_timeout: &'a str = "/timeouts/backendRequest",
        retry: Option<Retry<'a>> = "/retry",
    }

    HttpMatch {
        path_type: &'a str = "/path/type",
        path: &'a str = "/path/value",
        method: &'a str = "/method",
        headers: Vec<ValueMatch<'a>> = "/headers",
        query_params: Vec<ValueMatch<'a>> = "/queryParams",
    }

    GrpcMatch {
        type_: &'a str = "/method/type",
        service: &'a str = "/method/service",
        method: &'a str = "/method/method",
        headers: Vec<ValueMatch<'a>> = "/headers",
    }

    ValueMatch {
        type_: &'a str = "/type",
        name: &'a str = "/name",
        value: &'a str = "/value",
    }

    BackendRef {
        target: Reference<'a> = "",
        port: Option<u16> = "/port",
        weight: Option<u64> = "/weight",
        filters: Vec<Filter<'a>> = "/filters",
    }

    Retry {
        codes: Vec<Option<u16>> = "/codes",
        attempts: Option<u64> = "/attempts",
        backoff: &'a str = "/backoff",
    }

    Filter {
        type_: &'a str = "/type",
        request_headers: HeaderModifier<'a> = "/requestHeaderModifier",
        response_headers: HeaderModifier<'a> = "/responseHeaderModifier",
        redirect: Redirect<'a> = "/requestRedirect",
        rewrite: Rewrite<'a> = "/urlRewrite",
        mirror: Mirror<'a> = "/requestMirror",
        cors: Cors<'a> = "/cors",
    }

    HeaderModifier {
        set: Vec<Header<'a>> = "/set",
        add: Vec<Header<'a>> = "/add",
        remove: Vec<String> = "/remove",
    }

    Header {
        name: &'a str = "/name",
        value: &'a str = "/value",
    }

    Redirect {
        scheme: &'a str = "/scheme",
        hostname: &'a str = "/hostname",
        port: Option<u16> = "/port",
        path: PathModifier<'a> = "/path",
        status_code: Option<u16> = "/statusCode",
    }

    Rewrite {
        hostname: &'a str = "/hostname",
        path: PathModifier<'a> = "/path",
    }

    PathModifier {
        type_: &'a str = "/type",
        replace_full_path: &'a str = "/replaceFullPath",
        replace_prefix_match: &'a str = "/replacePrefixMatch",
    }

    Mirror {
        backend_ref: BackendRef<'a> = "/backendRef",
        percent: Option<u64> = "/percent",
        numerator: Option<u64> = "/fraction/numerator",
        denominator: Option<u64> = "/fraction/denominator",
    }

    Cors {
        allow_origins: Vec<String> = "/allowOrigins",
        allow_methods: Vec<String> = "/allowMethods",
        allow_headers: Vec<String> = "/allowHeaders",
        expose_headers: Vec<String> = "/exposeHeaders",
        allow_credentials: bool = "/allowCredentials",
        max_age: Option<u64> = "/maxAge",
    }
}
