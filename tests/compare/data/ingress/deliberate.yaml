# The differences that do not fail a run. src/deliberate.rs describes the format.
#
# No rule can excuse a bypass. `except` compares both URLs in normal form. This suite adds these fields:
#
#   kind             the kind of difference, as the report names it
#   class            the reference
#   request          the request, as the report prints it
#   decodedPath      its percent-decoded path
#   ingress          each Ingress
#   ingressRELATION  each Ingress with that relation to the request (src/ingress/describe/relation.rs)
#
# With --default-class, every case has the trait `default-class`.

- quote: Rules, authentication servers and backends see one form of each request
  kind: [Target, Location]
  request: '^\S+ \S*(//|/\.|[%\\#"|{é])|host=(\S*[A-Z]|\S*\.[ :]|\S*: )'
  except: ^$

- quote: No host, several hosts, or a host that is neither an IP address nor a name
  kind: &stricter [OnlyReferenceForwards, Status]
  request: 'host=(\(none\)| |\.|\S*(\.\.|[~*@,/]|:x|:80:80)|\S+ x)|\[host: |^\S+ http://'
  mesh: ^400
- quote: A malformed escape, `%00`, or a path that does not start with `/`
  kind: *stricter
  request: '^\S+ ([^/h]|[^ ?]*%(00|[[:xdigit:]]?[[:^xdigit:]]))'
  mesh: ^400
- quote: A dot segment that servers resolve differently
  kind: *stricter
  decodedPath: '/\.\.?$|^(/+\.)*/+\.\./|/\.\./(.*/)?\.\./|[/\\]\.\.[;\\]|\\\.\.(/|$)'
  mesh: ^400
- quote: A dot segment that servers resolve differently
  kind: *stricter
  request: '^\S+ [^ ?]*%2[fF]'
  decodedPath: /\.\./
  mesh: ^400
- quote: A dot segment after a rewrite
  kind: *stricter
  decodedPath: \.([/;\\]|\.php|$)
  ingressMatches: rewrite-target|strip|replace-regex
  mesh: ^400
- quote: "`%0A` in a path that ingress-nginx or Traefik would match with an expression"
  kind: *stricter
  decodedPath: \n
  ingress: use-regex|rewrite-target|PathRegexp
  mesh: ^400

- quote: A path that no Ingress declares returns 404 at once
  kind: [Status]
  reference: undeclared path
  mesh: ^(404|301 \S+/(\?|$))
- quote: A path that no Ingress declares returns 404 at once
  class: nginx
  kind: [Status]
  request: '^(TRACE|get) |authorization.*authorization|Http2.*\[host: '
  reference: ^40[05]
  mesh: ^404
- quote: A path that no Ingress declares returns 404 at once
  kind: [Status]
  ingress: auth-tls-secret
  request: " Http[s2] "
  reference: ^(400|421)
  mesh: ^404
- quote: returns 421 if the TLS handshake named another host
  kind: *stricter
  ingress: auth-tls-secret
  request: " sni="
  mesh: ^421
- quote: A host with `auth-tls-secret` redirects plain HTTP to HTTPS
  kind: [OnlyReferenceForwards, Status, Location]
  ingress: auth-tls-secret
  request: " Http(10)? "
  mesh: ^308 https
- quote: An alias redirects to HTTPS exactly if its host does
  kind: [OnlyMeshForwards, Status, Location]
  ingress: 'server-alias=\*|\] \[.*server-alias|\[(\*|www).*server-alias'
  request: ' Http(10)? host=\S+\.s\d'
  reference: '^308 .*https://\S+\.s\d'
- quote: An alias redirects to HTTPS exactly if its host does
  kind: [OnlyReferenceForwards, Status]
  ingress: server-alias
  request: ' Http(10)? host=a\.b\.'
  mesh: ^308 https://a\.b\.
- quote: A `rewrite-target` that equals its `Prefix` path
  kind: [Target]
  ingressServedByMesh: "/app (Prefix|Impl).*rewrite-target=/app "
  mesh: ' /app($|[ ?])'
- quote: An alias redirects to HTTPS exactly if its host does
  kind: [OnlyReferenceForwards, Status]
  ingress: '\] \[.*server-alias|\[(\*|www).*server-alias'
  request: ' Http(10)? host=alias'
  mesh: ^308 https://alias
- quote: A capture in the query of `rewrite-target` is always escaped
  kind: [Target]
  reference: /index.php\?page=
  except: '%[[:xdigit:]]{2}|[;&+\\"|{é]'
- quote: An Ingress that returns 503 does not apply its `app-root`
  kind: [OnlyMeshForwards, Status]
  decodedPath: ^[/.]*$|\.\./+$
  ingress: app-root.*auth-secret=missing
  reference: ^302
- quote: "`auth-tls-secret` covers every alias of its Ingress"
  kind: *stricter
  ingress: auth-tls-secret.*server-alias
  request: ' Http[s2] host=\S+\.s\d'
  mesh: ^400
- quote: does not apply its `app-root` or `from-to-www-redirect`
  kind: [Status]
  ingress: auth-secret=missing.*from-to-www
  reference: ^308 \S+:(80|443)
  mesh: ^503
- quote: A path `/a/` that returns 503 keeps its redirect from `/a`
  class: nginx
  kind: *stricter
  ingressMatches: '\w/ (Prefix|ImplementationSpecific|Exact) .*auth-secret=missing'
  mesh: '^301 [^?]*\w/(\?|$)'
- quote: "`force-ssl-redirect` also applies to an Ingress that has only a default backend"
  class: nginx
  kind: *stricter
  ingress: '^\[default -> \S+\] .*force-ssl-redirect=true'
  request: ' Http(10)? '
  reference: ^(200 s21-|401|403)
  mesh: ^308 https
- quote: Of two default backends that were created in the same second, the protected one wins
  class: nginx
  kind: [Backend, OnlyReferenceForwards]
  ingress: '\[default -> \S+-90(03|06|09|12)\].*(auth-(type|url)|source-range)'
  reference: ^200 \S+-90(00|03|06|09)
  mesh: ^(200 \S+-90(03|06|09|12)|30. https|401|403|50[03])
- quote: the headers that it names are not forwarded
  kind: [User]
  request: "connection: x-user"
  reference: user=root$
- quote: "`from-to-www-redirect` applies even if older Ingresses have all the paths of its Ingress"
  kind: [OnlyReferenceForwards, Status, Location]
  ingress: from-to-www-redirect
  request: (?i)host=www\.
  mesh: ^308 https?://s\d
- quote: "`from-to-www-redirect` applies even if older Ingresses have all the paths of its Ingress"
  kind: [OnlyReferenceForwards, Status, Location]
  ingress: from-to-www-redirect
  request: (?i)host=s\d
  mesh: ^308 https?://www\.
- quote: returns 405 for `TRACE`
  kind: [Status]
  request: ^TRACE
  reference: ^400
  mesh: ^405
- quote: An HTTP/2 request with a `Connection` header is rejected
  kind: *stricter
  request: 'Http2.*\[connection: '
  mesh: ^400
- quote: Repeated slashes are merged
  kind: [Target]
  reference: //
  ingressServedByMesh: rewrite-target|strip|replace
  except: ^$
- quote: does not add the port 80 or 443 to the URL
  kind: [Location]
  ingress: from-to-www-redirect
  reference: ^308
  except: :80\b|:443\b|/$
- quote: Redirects keep a trailing slash
  class: nginx
  kind: [Location]
  request: '^\S+ \S*/ '
  except: /$
- quote: Credentials without Base64 padding are rejected
  class: nginx
  kind: *stricter
  request: 'bGU\]'
  ingress: auth-type
  mesh: ^(401|403|500|302 https://sign-in)
- quote: A canary takes requests only for its own host and path
  kind: [Backend]
  ingressServedByReference: '/ \w+ ->.*canary=true'
  mesh: -90(00|03|06|09|12) # a default backend

- quote: A `;` in a query is forwarded as sent
  class: traefik
  kind: [Target, Location]
  request: '\?a=1;b'
  except: "[;&]b=2$"
- quote: "`%2F` stays escaped in a path that also has a character that URLs do not allow"
  class: traefik
  kind: [Target, Backend, Location, Status, OnlyReferenceForwards]
  request: '^\S+ \S*(%2[fF]\S*[\\"|{é]|[\\"|{é]\S*%2[fF])'
- quote: "`encodedCharacters` still rejects the escapes of such a path"
  class: traefik
  kind: *stricter
  request: '^\S+ \S*(%\S*[\\"|{é]|[\\"|{é]\S*%)'
  ingressMatches: no-escapes
  mesh: ^400
- quote: keeps the brackets of an IPv6 address that has a port
  class: traefik
  kind: [OnlyReferenceForwards, Status, Location]
  request: 'host=\['
  mesh: '^30. https://\['
- quote: a path with `router.tls` or only the entry point `websecure` redirects to HTTPS
  kind: [Status]
  request: " Http(10)? "
  ingressMatches: router.tls=true|entrypoints=websecure
  reference: ^404
  mesh: ^308 https
# Such an expression is not anchored.
- quote: a path with `router.tls` or only the entry point `websecure` redirects to HTTPS
  kind: [Status]
  request: " Http(10)? "
  ingress: entrypoints=websecure.*PathRegexp|PathRegexp.*router.tls=true
  reference: ^404
  mesh: ^308 https

- quote: a request cannot pass a protected path that names more of the request than the selected rule
  kind: [OnlyReferenceForwards, Status, Location]
  ingressCompetes: &protected auth-(type|url|tls)|source-range|no-escapes|password|session|office|desks|secured
  mesh: ^(204$|401|403|410|500|503|30. https)
- quote: a request cannot pass a protected path that names more of the request than the selected rule
  kind: *stricter
  ingressCompetes: no-escapes
  mesh: ^400
- quote: a request cannot pass a protected path that names more of the request than the selected rule
  kind: [OnlyMeshForwards, Backend]
  ingressOverrides: *protected
  reference: ^(20|30)

- quote: Class `mesh` applies the annotations of both controllers
  traits: [default-class]
  kind: [OnlyMeshForwards, Backend, User, Target, OnlyReferenceForwards, Status, Location]

- quote: A raw `<` or `>`, a `"` in the query, a backtick in the path, and bytes that are not UTF-8 are percent-encoded
  kind: [Target, Location]
  request: '^\S+ \S*\?a=["<]'
  except: ^$

# Transfers. A case is SCENARIO/SITE/PROTOCOL, and a cause is the fact that differs. No rule excuses a scenario's `expect`.
- quote: A paused download stays open
  case: ^paused-(near-the-end|long|stream)/
  cause: [download]
  reference: [cut]
  mesh: [complete]
- quote: An upload may take any time while it makes progress
  case: ^(slow-upload|grpc-upload|grpc-both-ways)/traefik
  reference: &ended [cut, none, (absent), "499", "500", "502", "504"]
  mesh: &finished ^(200|complete|known|HTTP|max-age)
- quote: The client of a gRPC stream may stay quiet for any time
  case: ^grpc-(watch|quiet-client)/
  reference: *ended
  mesh: *finished
- quote: A response that has started may pause for any time
  case: ^rare-events/nginx/
  reference: [cut]
  mesh: [complete]
- quote: Responses are never buffered
  case: ^events/traefik-buffering/
  reference: [complete after buffering]
  mesh: [complete]
- quote: An upload that stalls for 60 s gets 408
  case: ^stalled-upload/
  reference: *ended
  mesh: ["408"]
- quote: A streamed upload keeps its framing
  case: ^upload-(small|empty|in-get|expect|trailers)/nginx-streaming/
  reference: [known]
  mesh: [unknown]
