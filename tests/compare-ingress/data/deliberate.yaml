# The differences that do not fail a comparison. Keep each rule as narrow as possible. No rule can excuse a bypass.
#
#   quote         words from a page in docs/networking that describe the difference
#   kinds         the kinds of difference, as the report names them
#
# The other fields are optional. Regular expressions match the lines of the report.
#
#   class         the reference
#   defaultClass  the rule applies only with --default-class
#   request       a regular expression for the request
#   decodedPath   one for its percent-decoded path
#   reference     one for the reference's outcome
#   mesh          one for Mesh's outcome
#   ingress       one that an Ingress must match
#   relation      how that Ingress must relate to the request (src/deliberate/relation.rs)
#   except        both URLs must be equal in normal form, after the matches of this one are removed

- quote: Rules, authentication servers and backends see one form of each request
  kinds: [Target, Location]
  request: '^\S+ \S*(//|/\.|[%\\#"|{é])|host=(\S*[A-Z]|\S*\.[ :]|\S*: )'
  except: ^$

- quote: No host, several hosts, or a host that is neither an IP address nor a name
  kinds: &stricter [OnlyReferenceForwards, Status]
  request: 'host=(\(none\)| |\.|\S*(\.\.|[~*@,/]|:x|:80:80)|\S+ x)|\[host: |^\S+ http://'
  mesh: ^400
- quote: A malformed escape, `%00`, or a path that does not start with `/`
  kinds: *stricter
  request: '^\S+ ([^/h]|[^ ?]*%(00|[[:xdigit:]]?[[:^xdigit:]]))'
  mesh: ^400
- quote: A dot segment that servers resolve differently
  kinds: *stricter
  decodedPath: '/\.\.?$|^(/+\.)*/+\.\./|/\.\./(.*/)?\.\./|[/\\]\.\.[;\\]|\\\.\.(/|$)'
  mesh: ^400
- quote: A dot segment that servers resolve differently
  kinds: *stricter
  request: '^\S+ [^ ?]*%2[fF]'
  decodedPath: /\.\./
  mesh: ^400
- quote: A dot segment after a rewrite
  kinds: *stricter
  decodedPath: \.([/;\\]|\.php|$)
  ingress: rewrite-target|strip|replace-regex
  relation: Matches
  mesh: ^400
- quote: "`%0A` in a path that ingress-nginx or Traefik would match with an expression"
  kinds: *stricter
  decodedPath: \n
  ingress: use-regex|rewrite-target|PathRegexp
  mesh: ^400

- quote: A path that no Ingress declares returns 404 at once
  kinds: [Status]
  reference: undeclared path
  mesh: ^(404|301 \S+/(\?|$))
- quote: A path that no Ingress declares returns 404 at once
  class: nginx
  kinds: [Status]
  request: '^(TRACE|get) |authorization.*authorization|Http2.*\[host: '
  reference: ^40[05]
  mesh: ^404
- quote: A path that no Ingress declares returns 404 at once
  kinds: [Status]
  ingress: auth-tls-secret
  request: " Http[s2] "
  reference: ^(400|421)
  mesh: ^404
- quote: returns 421 if the TLS handshake named another host
  kinds: *stricter
  ingress: auth-tls-secret
  request: " sni="
  mesh: ^421
- quote: A host with `auth-tls-secret` redirects plain HTTP to HTTPS
  kinds: [OnlyReferenceForwards, Status, Location]
  ingress: auth-tls-secret
  request: " Http(10)? "
  mesh: ^308 https
- quote: An alias redirects to HTTPS exactly if its host does
  kinds: [OnlyMeshForwards, Status, Location]
  ingress: 'server-alias=\*|\] \[.*server-alias|\[(\*|www).*server-alias'
  request: ' Http(10)? host=\S+\.s\d'
  reference: '^308 .*https://\S+\.s\d'
- quote: An alias redirects to HTTPS exactly if its host does
  kinds: [OnlyReferenceForwards, Status]
  ingress: server-alias
  request: ' Http(10)? host=a\.b\.'
  mesh: ^308 https://a\.b\.
- quote: A `rewrite-target` that equals its `Prefix` path
  kinds: [Target]
  ingress: "/app (Prefix|Impl).*rewrite-target=/app "
  relation: ServedByMesh
  mesh: ' /app($|[ ?])'
- quote: An alias redirects to HTTPS exactly if its host does
  kinds: [OnlyReferenceForwards, Status]
  ingress: '\] \[.*server-alias|\[(\*|www).*server-alias'
  request: ' Http(10)? host=alias'
  mesh: ^308 https://alias
- quote: A capture in the query of `rewrite-target` is always escaped
  kinds: [Target]
  reference: /index.php\?page=
  except: '%[[:xdigit:]]{2}|[;&+\\"|{é]'
- quote: An Ingress that returns 503 does not apply its `app-root`
  kinds: [OnlyMeshForwards, Status]
  decodedPath: ^[/.]*$|\.\./+$
  ingress: app-root.*auth-secret=missing
  reference: ^302
- quote: "`auth-tls-secret` covers every alias of its Ingress"
  kinds: *stricter
  ingress: auth-tls-secret.*server-alias
  request: ' Http[s2] host=\S+\.s\d'
  mesh: ^400
- quote: does not apply its `app-root` or `from-to-www-redirect`
  kinds: [Status]
  ingress: auth-secret=missing.*from-to-www
  reference: ^308 \S+:(80|443)
  mesh: ^503
- quote: Of two default backends that were created in the same second, the protected one wins
  class: nginx
  kinds: [Backend, OnlyReferenceForwards]
  ingress: '\[default -> \S+-90(03|06|09|12)\].*(auth-(type|url)|source-range)'
  reference: ^200 \S+-90(00|03|06|09)
  mesh: ^(200 \S+-90(03|06|09|12)|30. https|401|403|50[03])
- quote: the headers that it names are not forwarded
  kinds: [User]
  request: "connection: x-user"
  reference: user=root$
- quote: "`from-to-www-redirect` applies even if older Ingresses have all the paths of its Ingress"
  kinds: [OnlyReferenceForwards, Status, Location]
  ingress: from-to-www-redirect
  request: (?i)host=www\.
  mesh: ^308 https?://s\d
- quote: "`from-to-www-redirect` applies even if older Ingresses have all the paths of its Ingress"
  kinds: [OnlyReferenceForwards, Status, Location]
  ingress: from-to-www-redirect
  request: (?i)host=s\d
  mesh: ^308 https?://www\.
- quote: returns 405 for `TRACE`
  kinds: [Status]
  request: ^TRACE
  reference: ^400
  mesh: ^405
- quote: An HTTP/2 request with a `Connection` header is rejected
  kinds: *stricter
  request: 'Http2.*\[connection: '
  mesh: ^400
- quote: Repeated slashes are merged
  kinds: [Target]
  reference: //
  ingress: rewrite-target|strip|replace
  relation: ServedByMesh
  except: ^$
- quote: does not add the port 80 or 443 to the URL
  kinds: [Location]
  ingress: from-to-www-redirect
  reference: ^308
  except: :80\b|:443\b|/$
- quote: Redirects keep a trailing slash
  class: nginx
  kinds: [Location]
  request: '^\S+ \S*/ '
  except: /$
- quote: Credentials without Base64 padding are rejected
  class: nginx
  kinds: *stricter
  request: 'bGU\]'
  ingress: auth-type
  mesh: ^(401|403|500|302 https://sign-in)
- quote: A canary takes requests only for its own host and path
  kinds: [Backend]
  ingress: '/ \w+ ->.*canary=true'
  relation: ServedByReference
  mesh: -90(00|03|06|09|12) # a default backend

- quote: A `;` in a query is forwarded as sent
  class: traefik
  kinds: [Target, Location]
  request: '\?a=1;b'
  except: "[;&]b=2$"
- quote: "`%2F` stays escaped in a path that also has a character that URLs do not allow"
  class: traefik
  kinds: [Target, Backend, Location, Status, OnlyReferenceForwards]
  request: '^\S+ \S*(%2[fF]\S*[\\"|{é]|[\\"|{é]\S*%2[fF])'
- quote: "`encodedCharacters` still rejects the escapes of such a path"
  class: traefik
  kinds: *stricter
  request: '^\S+ \S*(%\S*[\\"|{é]|[\\"|{é]\S*%)'
  ingress: no-escapes
  relation: Matches
  mesh: ^400
- quote: keeps the brackets of an IPv6 address that has a port
  class: traefik
  kinds: [OnlyReferenceForwards, Status, Location]
  request: 'host=\['
  mesh: '^30. https://\['
- quote: a path with `router.tls` or only the entry point `websecure` redirects to HTTPS
  kinds: [Status]
  request: " Http(10)? "
  ingress: router.tls=true|entrypoints=websecure
  relation: Matches
  reference: ^404
  mesh: ^308 https
# Such an expression is not anchored.
- quote: a path with `router.tls` or only the entry point `websecure` redirects to HTTPS
  kinds: [Status]
  request: " Http(10)? "
  ingress: entrypoints=websecure.*PathRegexp|PathRegexp.*router.tls=true
  reference: ^404
  mesh: ^308 https

- quote: a request cannot pass a protected path that names more of the request than the selected rule
  kinds: [OnlyReferenceForwards, Status, Location]
  ingress: &protected auth-(type|url|tls)|source-range|no-escapes|password|session|office|desks|secured
  relation: Competes
  mesh: ^(204$|401|403|410|500|503|30. https)
- quote: a request cannot pass a protected path that names more of the request than the selected rule
  kinds: *stricter
  ingress: no-escapes
  relation: Competes
  mesh: ^400
- quote: a request cannot pass a protected path that names more of the request than the selected rule
  kinds: [OnlyMeshForwards, Backend]
  ingress: *protected
  relation: Overrides
  reference: ^(20|30)

- quote: Class `mesh` applies the annotations of both controllers
  defaultClass: true
  kinds: [OnlyMeshForwards, Backend, User, Target, OnlyReferenceForwards, Status, Location]
