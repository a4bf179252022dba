# How traffic behaves over time. src/ingress/transfers/scenario.rs describes the fields.

sites:
  nginx: { class: nginx, annotations: { ssl-redirect: "false", proxy-body-size: "0" } }
  nginx-streaming:
    class: nginx
    annotations:
      { ssl-redirect: "false", proxy-body-size: "0", proxy-request-buffering: "off",
        proxy-read-timeout: "3600", proxy-send-timeout: "3600" }
  nginx-limited: { class: nginx, annotations: { proxy-body-size: 100k, proxy-read-timeout: "20" } }
  nginx-grpc:
    class: nginx
    grpc: true
    annotations:
      { backend-protocol: GRPC, proxy-body-size: "0", proxy-read-timeout: "3600", proxy-send-timeout: "3600" }
  traefik: { class: traefik }
  traefik-buffering: { class: traefik, middlewares: [buffering] }
  traefik-grpc: { class: traefik, grpc: true }

# They start in this order, so the longest come first.
scenarios:
  # Slow and paused readers. The first response fits into the sockets' buffers, so the proxy has finished with it.
  - name: paused-near-the-end
    sites: &plain [nginx, traefik]
    protocols: &tls [Https, Http2]
    download: { pieces: 3, bytes: 60000, reader: { pauses: 1, seconds: 190, blocks: true } }
    expect: &downloaded { download: complete }
  - name: paused-long
    sites: *plain
    protocols: &modern [Http, Https, Http2]
    download: { pieces: 400, bytes: 60000, reader: { pauses: 1, seconds: 100, bytes: 1000000, blocks: true } }
    expect: *downloaded
  - name: paused-stream
    sites: [nginx, traefik, nginx-grpc, traefik-grpc]
    protocols: &http2 [Http2]
    download: { pieces: 100, bytes: 60000, reader: { pauses: 1, seconds: 100 } }
    expect: *downloaded
  - name: paused-briefly
    sites: [nginx, nginx-limited, traefik]
    protocols: *tls
    download: { pieces: 400, bytes: 60000, reader: { pauses: 1, seconds: 45, bytes: 1000000, blocks: true } }
    expect: *downloaded
  - name: playing
    sites: *plain
    protocols: *tls
    download: { pieces: 400, bytes: 60000, reader: { pauses: 100, seconds: 1, bytes: 40000, blocks: true } }
    expect: *downloaded
  - name: paused-backend
    sites: &all [nginx, nginx-streaming, traefik, traefik-buffering]
    protocols: *tls
    upload: { pieces: 200, bytes: 60000, reader: { pauses: 1, seconds: 20 } }
    expect: &uploaded { upload: complete }

  # Long streams.
  - name: events
    sites: *all
    protocols: *tls
    download: &ticking { pieces: 17, every: 5, framing: chunked }
    expect: *downloaded
  - name: rare-events
    sites: [nginx, nginx-streaming, nginx-limited, traefik]
    protocols: *tls
    download: &quiet { pieces: 2, every: 80, framing: chunked }
    expect: &served { status: "200" }
  - { name: slow-upload, sites: *all, protocols: *tls, upload: *ticking, expect: *served }
  - { name: stalled-upload, sites: *all, protocols: *tls, upload: *quiet, expect: { status: "408" } }
  - name: grpc-watch
    sites: &grpc [nginx-grpc, traefik-grpc]
    protocols: *http2
    headers: &call { content-type: application/grpc, te: trailers }
    duplex: true
    upload: { framing: chunked, end: never }
    download: *ticking
    expect: *downloaded
  - name: grpc-both-ways
    sites: *grpc
    protocols: *http2
    headers: *call
    duplex: true
    upload: { pieces: 15, every: 5, framing: chunked }
    download: *ticking
    expect: { upload: complete, download: complete }
  - { name: grpc-upload, sites: *grpc, protocols: *http2, headers: *call, upload: *ticking, expect: *uploaded }
  - { name: grpc-quiet-client, sites: *grpc, protocols: *http2, headers: *call, upload: *quiet, expect: *uploaded }
  - { name: grpc-quiet-server, sites: *grpc, protocols: *http2, headers: *call, download: *quiet, expect: *downloaded }

  # The framings of a request.
  - name: upload-with-length
    sites: *all
    protocols: &every [Http10, Http, Https, Http2]
    upload: { pieces: 3, bytes: 100000, every: 5 }
    expect: *served
  - { name: upload-small, sites: *all, protocols: *modern, upload: &chunked { framing: chunked }, expect: *uploaded }
  - name: upload-large
    sites: *all
    protocols: *tls
    upload: &large { pieces: 100, bytes: 30000, framing: chunked }
    expect: *uploaded
  - { name: upload-empty, sites: *all, protocols: [Https], upload: { pieces: 0, framing: chunked }, expect: *uploaded }
  - { name: upload-zero-length, sites: *all, protocols: *tls, upload: { pieces: 0 }, expect: *uploaded }
  - { name: upload-in-get, sites: *all, protocols: *tls, method: GET, upload: *chunked, expect: *uploaded }
  - name: upload-expect
    sites: *all
    protocols: [Https]
    headers: { expect: 100-continue }
    upload: *chunked
    expect: *uploaded
  - name: upload-trailers
    sites: *all
    protocols: [Https]
    upload: &trailers { framing: chunked, end: trailers }
    expect: *uploaded
  - name: upload-aborted
    sites: *all
    protocols: *tls
    upload: &aborted { pieces: 2, bytes: 20000, every: 10, framing: chunked, end: abort }
    expect: { status: none }
  - { name: upload-too-large, sites: [nginx-limited], protocols: *tls, upload: *large, expect: { status: "413" } }

  # The framings of a response.
  - { name: download-chunked, sites: *plain, protocols: *every, download: *large, expect: *downloaded }
  - { name: download-until-close, sites: *plain, protocols: *every, download: { framing: close }, expect: *downloaded }
  - { name: download-empty, sites: *plain, protocols: *every, download: { pieces: 0 }, expect: *downloaded }
  - { name: download-head, sites: *plain, protocols: *tls, method: HEAD, expect: *served }
  - name: download-trailers
    sites: [nginx, traefik, nginx-grpc, traefik-grpc]
    protocols: *tls
    headers: { te: trailers }
    download: *trailers
    expect: *served
  - name: download-aborted
    sites: [nginx, traefik, nginx-grpc, traefik-grpc]
    protocols: *tls
    download: *aborted
    expect: &cut { download: cut }
  - name: download-shorter-than-announced
    sites: *plain
    protocols: *every
    download: { pieces: 2, bytes: 20000, every: 10, end: abort }
    expect: *cut

  # More requests than the backend allows on one connection, also on each of several threads.
  - { name: many-calls, sites: *grpc, protocols: *http2, headers: *call, clients: 250, expect: *downloaded }
  - { name: many-requests, sites: *plain, protocols: [Http], clients: 250, expect: *downloaded }
