# The parts that Ingresses and requests are drawn from. An entry that is listed twice is drawn twice as often.
#
# DOMAIN stands for the domain of one set of Ingresses, and DOMAIN_UPPER for the same in upper case.

hosts: [DOMAIN, DOMAIN, DOMAIN, DOMAIN, www.DOMAIN, "*.DOMAIN"]
paths: [/, /, /, /admin, /admin, /admin/, /Admin, /app, /app/, /app/admin, /v1, /v1/private, /wp-login, /a.b, /static]

# Common ways to protect part of a site. A set may start with one, and then gets further random Ingresses.
patterns:
  nginx:
    - [{ rules: &root [{ host: DOMAIN, path: /, pathType: Prefix }] }]
    - [{ rules: *root }]
    - [{ rules: [{ host: "*.DOMAIN", path: /, pathType: Prefix }] }]
    - - { rules: *root, annotations: { server-alias: "www.DOMAIN, alias.DOMAIN" } }
      - rules: &admin [{ host: DOMAIN, path: /admin, pathType: ImplementationSpecific }]
        annotations: { auth-type: basic, auth-secret: users }
    - - { rules: *root }
      - { rules: *admin, annotations: { auth-type: basic, auth-secret: users, use-regex: "true" } }
    - - rules: [{ host: DOMAIN, path: /app/(.*), pathType: ImplementationSpecific }]
        annotations: { rewrite-target: /$1 }
      - rules: [{ host: DOMAIN, path: "/app/(admin(/.*|$))", pathType: ImplementationSpecific }]
        annotations: { rewrite-target: /$1, auth-type: basic, auth-secret: users }
  traefik:
    - [{ rules: *root }]
    - [{ rules: *root, middlewares: [session] }]
    - [{ rules: *root }, { rules: *admin, middlewares: [password] }]
    - - { rules: *root, middlewares: [https], annotations: { router.entrypoints: web } }
      - { rules: *root, middlewares: [password], annotations: { router.entrypoints: websecure }, tls: true }
    - - { rules: *root, middlewares: [password], annotations: { router.entrypoints: websecure }, tls: true }
      - { rules: *root, middlewares: [https], annotations: { router.entrypoints: web } }

# An Ingress takes one choice from a group in `percent` of all cases. Annotations are written without their prefix.
#
#   paths      optional: the Ingress has these paths instead, with the type ImplementationSpecific
#   needsHost  optional: the group is not for rules without a host
traits:
  nginx:
    - percent: 30
      choices:
        - { auth-type: basic, auth-secret: users }
    - percent: 15
      choices:
        - { auth-url: "http://192.0.2.250:9100/nginx" }
        - { auth-url: "http://192.0.2.250:9100/nginx", auth-response-headers: X-User }
        - { auth-url: "http://192.0.2.250:9100/nginx", auth-signin: "https://sign-in.test/start" }
    - percent: 20
      choices:
        - { allowlist-source-range: 198.51.100.0/24 }
        - { whitelist-source-range: "198.51.100.7, 203.0.113.128/25" }
        - { denylist-source-range: 203.0.113.0/24 }
        - { allowlist-source-range: 198.51.100.0/24, denylist-source-range: 198.51.100.200/32 }
    - percent: 15
      choices: [{ satisfy: any }, { satisfy: any }, { satisfy: all }]
    - percent: 4
      needsHost: true
      choices: [{ auth-tls-secret: default/ca }, { auth-tls-secret: default/ca, auth-tls-verify-client: optional }]
    - percent: 1
      choices: [{ auth-type: basic, auth-secret: missing }]
    - percent: 10
      choices: [{ use-regex: "true" }, { use-regex: "true" }, { rewrite-target: / }, { rewrite-target: /app }]
    - percent: 15
      paths:
        - /(.*)
        - /app/(.*)
        - /app/(.*)
        - /app(/|$)(.*)
        - /app/(admin(/.*|$))
        - /(admin|static)/?(.*)
        - /v1/(?!private)(.*)
        - /(?=app)([a-z]+)/([^/]*)
        - /v([0-9]+)/(\w+)$
        - /(.+)\.php$
        - /admin$
      choices:
        - { use-regex: "true" }
        - { use-regex: "true" }
        - { rewrite-target: /$1 }
        - { use-regex: "true", rewrite-target: /$1 }
        - { use-regex: "true", rewrite-target: /$2 }
        - { use-regex: "true", rewrite-target: "/index.php?page=$1" }
    - percent: 15
      needsHost: true
      choices:
        - { server-alias: www.DOMAIN }
        - { server-alias: "alias.DOMAIN, a.b.DOMAIN" }
        - { server-alias: "*.DOMAIN" }
        - { from-to-www-redirect: "true" }
    - percent: 15
      choices: [{ ssl-redirect: "false" }, { ssl-redirect: "false" }, { force-ssl-redirect: "true" }]
    - percent: 8
      choices:
        - { app-root: /app }
        - { app-root: /admin }
        - { permanent-redirect: "https://elsewhere.test/new" }
        - { permanent-redirect: "https://elsewhere.test", permanent-redirect-code: "308" }
        - { temporal-redirect: "https://elsewhere.test/soon" }
    - percent: 5
      choices: [{ enable-cors: "true" }]
    # Other weights would make responses random.
    - percent: 12
      choices:
        - { canary: "true", canary-weight: "100" }
        - { canary: "true", canary-by-header: X-Canary }
        - { canary: "true", canary-by-header: X-Canary, canary-by-header-value: beta }
        - { canary: "true", canary-by-header: X-Canary, canary-by-cookie: canary, canary-weight: "100" }
        - { canary: "true", canary-by-cookie: canary }
  traefik:
    - percent: 35
      choices:
        - { router.entrypoints: web }
        - { router.entrypoints: websecure }
        - { router.entrypoints: "web,websecure" }
    - percent: 12
      choices: [{ router.tls: "true" }, { router.tls: "true" }, { router.tls: "false" }]
    - percent: 15
      choices: [{ router.priority: "1" }, { router.priority: "40" }, { router.priority: "45" }, { router.priority: "900" }]
    - percent: 4
      choices: [{ router.pathmatcher: Path }, { router.pathmatcher: PathPrefix }]
    - percent: 5
      paths: ["/v[0-9]+/", /(admin|static)$, /app/.+]
      choices: [{ router.pathmatcher: PathRegexp }]

# An Ingress for Traefik takes up to three of these, in any order.
middlewares:
  buffering: { buffering: { maxRequestBodyBytes: 100000000 } }
  password: { basicAuth: { secret: users } }
  password-removed: { basicAuth: { secret: users, removeHeader: true } }
  session: { forwardAuth: { address: "http://192.0.2.250:9100/traefik", authResponseHeaders: [X-User] } }
  office: { ipAllowList: { sourceRange: [198.51.100.0/24] } }
  desks: { ipAllowList: { sourceRange: [198.51.100.7, 203.0.113.128/25] } }
  https: { redirectScheme: { scheme: https } }
  https-permanent: { redirectScheme: { scheme: https, permanent: true } }
  strip: { stripPrefix: { prefixes: [/app, /static] } }
  strip-slash: { stripPrefix: { prefixes: [/v1/] } }
  add: { addPrefix: { prefix: /static } }
  replace: { replacePath: { path: /index.php } }
  anonymous: { headers: { customRequestHeaders: { X-User: "" } } }
  password-user: { basicAuth: { secret: users, headerField: X-User } }
  session-sign-in:
    forwardAuth:
      address: "http://192.0.2.250:9100/traefik"
      authSigninURL: "https://sign-in.test/start"
      authRequestHeaders: [Cookie]
      authResponseHeadersRegex: ^X-U
  session-trusting:
    forwardAuth: { address: "http://192.0.2.250:9100/traefik", trustForwardHeader: true, preserveRequestMethod: true }
  office-proxied: { ipAllowList: { sourceRange: [198.51.100.0/24], ipStrategy: { depth: 1 } } }
  office-hidden: { ipAllowList: { sourceRange: [198.51.100.0/24], rejectStatusCode: 410 } }
  moved: { redirectRegex: { regex: "^https?://([^/]+)/admin/(.*)", replacement: "https://${1}/new/${2}" } }
  strip-regex: { stripPrefixRegex: { regex: ["/v[0-9]+", "/a[a-z]+/"] } }
  replace-regex: { replacePathRegex: { regex: ^/app/(.*), replacement: /static/$1 } }
  no-escapes: { encodedCharacters: { allowEncodedPercent: true } }
  cors: { headers: { accessControlAllowOriginList: ["https://elsewhere.test"], accessControlAllowMethods: [PUT] } }
  error-page: { errors: { status: [401-403], query: /error-page, service: { name: s22, port: 9001 } } }
  secured: { chain: { middlewares: [{ name: https }, { name: password }] } }

requests:
  methods: [POST, POST, HEAD, OPTIONS, OPTIONS, PUT, DELETE, PROPFIND, TRACE, get]
  clients: [198.51.100.7, 198.51.100.7, 198.51.100.200, 203.0.113.9]
  hosts: [DOMAIN, DOMAIN, DOMAIN, DOMAIN, DOMAIN, DOMAIN, DOMAIN, www.DOMAIN, www.DOMAIN, alias.DOMAIN, a.b.DOMAIN]
  oddHosts:
    [DOMAIN_UPPER, WWW.DOMAIN, DOMAIN., www.DOMAIN., DOMAIN.., "DOMAIN:80", "DOMAIN:443", "DOMAIN.:8080", "DOMAIN:",
     "DOMAIN:x", "DOMAIN:80:80", .DOMAIN, a_b.DOMAIN, a~b.DOMAIN, "*.DOMAIN", a..DOMAIN, ann@DOMAIN, DOMAIN/app,
     "DOMAIN x", "DOMAIN,other.test", other.test, 10.250.0.1, "[2001:db8::1]:80", ""]
  # These follow one of `paths`.
  suffixes: [/, /, /x, /x/, x, .php, /admin, /private, /static, /index.php, /a%20b, /%C3%A9, "%3F"]
  # These are inserted at the start or the end of a path segment.
  oddities:
    [/, /., /.., /x/.., /static/.., /%2e, /%2e%2e, /x/.%2E, /x//.., "%2F", "%2f..%2f", /x%2F.., .., ., ;, ;a=b, /..;,
     "%3B", "%3F", "%3F", "%23", "#", "#/../x", "%25", "%252F", "%2561", "%", "%zz", "%00", "%0A", "%0D%0A", "%20", "%09",
     +, "&", \, "%5C", /..\, "%FF", "%C0%AF", é, '"', "|", "{", "*", ":"]
  queries: ["?", "?a=b", "?a=b", "?next=/admin/", "?a=%2F&b=/../x", "?a=1;b=2", "?a?b", '?a="b"', "?a=<b>"]
  # A request takes one header from a group in `percent` of all cases.
  headers:
    # The password of ann is "example".
    - percent: 70
      choices:
        - "authorization: Basic YW5uOmV4YW1wbGU="
        - "authorization: Basic YW5uOmV4YW1wbGU="
        - "authorization: basic YW5uOmV4YW1wbGU="
        - "authorization: Basic YW5uOmV4YW1wbGU="
        - "authorization: Basic YW5uOmV4YW1wbGU="
        - "authorization: Basic YW5uOmV4YW1wbGU="
        - "authorization: Basic YW5uOmV4YW1wbGU"
        - "authorization: Basic  YW5uOmV4YW1wbGU="
        - "authorization: Bearer YW5uOmV4YW1wbGU="
        - "authorization: Basic QU5OOmV4YW1wbGU="
        - "authorization: Basic YW5uOndyb25n"
        - "authorization: Basic YW5uOg=="
        - "authorization: Basic"
    - percent: 60
      choices:
        - "cookie: session=valid"
        - "cookie: session=valid; canary=always"
        - "cookie: canary=never; session=valid"
        - "cookie: canary=always"
        - "cookie: session=banned"
        - "cookie: session=expired"
    - percent: 20
      choices: ["x-canary: always", "x-canary: never", "x-canary: beta", "x-canary: Always"]
    - percent: 25
      choices:
        - "x-forwarded-for: 198.51.100.7"
        - "x-real-ip: 198.51.100.7"
        - "forwarded: for=198.51.100.7;proto=https"
        - "x-forwarded-proto: https"
        - "x-forwarded-host: www.DOMAIN"
        - "x-forwarded-uri: /static"
        - "x-original-url: http://DOMAIN/static"
        - "x-user: root"
        - "x-user: root"
    - percent: 30
      choices: ["origin: https://elsewhere.test"]
    - percent: 30
      choices: ["access-control-request-method: PUT"]
    - percent: 2
      choices:
        - "host: www.DOMAIN"
        - "authorization: Basic YW5uOmV4YW1wbGU="
        - "connection: x-user"
        - "connection: x-forwarded-uri, x-original-url"
