//! The fields of Traefik's routes and TLS settings that decide which hosts Traefik serves.

use api_json::Value;

super::views! {
    /// An IngressRoute, IngressRouteTCP or IngressRouteUDP.
    IngressRoute {
        rules: Vec<Rule<'a>> = "/spec/routes",
        secret_name: Option<&'a str> = "/spec/tls/secretName",
        cert_resolver: Option<&'a str> = "/spec/tls/certResolver",
        domains: Vec<Domain<'a>> = "/spec/tls/domains",
        tls_options: Option<&'a str> = "/spec/tls/options/name",
    }

    Rule {
        expression: Option<&'a str> = "/match",
    }

    Domain {
        main: Option<&'a str> = "/main",
        sans: Vec<String> = "/sans",
    }

    TlsStore {
        certificates: Vec<Certificate<'a>> = "/spec/certificates",
        default_certificate: Certificate<'a> = "/spec/defaultCertificate",
        generated_domain: Domain<'a> = "/spec/defaultGeneratedCert/domain",
    }

    Certificate {
        secret_name: Option<&'a str> = "/secretName",
    }

    TlsOption {
        client_auth: &'a Value = "/spec/clientAuth",
        sni_strict: bool = "/spec/sniStrict",
    }
}
