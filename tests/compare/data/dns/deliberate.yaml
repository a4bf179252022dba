# The differences that do not fail a run. src/deliberate.rs describes the format. This suite adds these fields:
#
#   aspect  the part of the response (src/dns/aspects.rs)
#   form    the kind of name (src/dns/inputs.rs)
#   type    the record type
#   style   how the query is sent (src/dns/client.rs)

- quote: Every response has the flag "recursion available"
  aspect: [flags]
  mesh: " ra "
  except: "ra "
- quote: Node names and `dns-version` also have a TTL of 5 s
  aspect: [TTL]
  case: [compare-dns, 1.0.250.10.in-addr.arpa, dns-version.cluster.local]
  mesh: [up to 5 s]
- quote: A UDP response has at most 1,232 bytes
  style: [Dnssec]
  reference: ^NoError \[([^;]*;){12}
  mesh: [NoError truncated]
- quote: &additional first loses its additional records
  style: [Dnssec]
  aspect: [additional]
  reference: ^\[([^;]*;){6}
  mesh: ["[]"]
- quote: *additional
  type: [SRV]
  reference: [NoError truncated]
  mesh: ^NoError \[\S+ SRV
- quote: A query in mixed case gets as many addresses as one in lower case
  style: [MixedCase]
  reference: [NoError truncated]
  mesh: ^NoError \[([^;]*;){6}

- quote: &existence The response code depends only on the name
  type: [SOA, TXT]
  reference: &no-data ["NoError []"]
  mesh: &no-name ["NXDomain []"]
- quote: *existence
  form: [version, name server, protocol]
  reference: *no-name
  mesh: *no-data
- quote: *existence
  case: [dns.cluster.local, compare-dns]
  reference: *no-name
  mesh: *no-data
- quote: *existence
  form: [reverse]
  type: [A, AAAA, SRV, CNAME, TXT, NS, MX, HTTPS, CAA, ANY]
  reference: *no-name
  mesh: *no-data
- quote: claims no authority over `in-addr.arpa` and `ip6.arpa`
  aspect: [authority]
  reference: ^\[(in-addr|ip6)\.arpa\. SOA ;\]$
  mesh: ["[]"]
- quote: Zone transfers are always refused
  type: [AXFR]
  reference: *no-data
  mesh: ["Refused []"]

- quote: &alias An ExternalName Service is an alias for every record type
  form: [alias, alias chain]
  reference: *no-data
  mesh: " CNAME |truncated$"
- quote: *alias
  form: [alias of an address]
  reference: \[\]$
  mesh: " CNAME "
- quote: &target has the response code and SOA record of its target
  form: [alias]
  aspect: [answer]
  reference: ^NoError \[(\S+ CNAME \S+;)+\]$
  except: ^\w+
- quote: *target
  form: [alias]
  aspect: [authority]
  reference: ["[]"]
  mesh: ["[. SOA ;]"]
- quote: A loop of aliases returns SERVFAIL
  form: [alias loop]
  reference: *no-data
  mesh: ["ServFail []"]

- quote: returns only the names in headless Services
  type: [PTR]
  mesh: ^NoError \[(\S+ PTR [\w-]+\.headless-[^;]+;)+\]$
  except: '[\w.-]+ PTR [\w-]+\.service-[^;]+;'
- quote: A pod's name has no SRV record with port 0
  form: [pod]
  reference: " SRV 0 0 "
  mesh: *no-data
- quote: A namespace without Services returns NXDOMAIN
  form: [namespace without Services]
  reference: *no-data
  mesh: *no-name
- quote: resolves with any namespace
  form: [pod in a missing namespace]
  reference: *no-name
  mesh: ^NoError

# Older versions of CoreDNS
- quote: no wildcard queries, and no names below an ExternalName Service
  form: [wildcard, below an alias]
  mesh: *no-name
- quote: The flag "authentic data" is set only on request
  style: [Tcp, Plain, MixedCase, Edns]
  reference: " ad "
  except: "ad "
