#!/bin/sh
# The registry of a scenario, and functions that build its images.

registry=127.0.0.1:5000
oci=application/vnd.oci.image

# Starts the registry with the images `shell` and `pause`, which contain busybox.
start_registry() {
    cat >/run/registry.yaml <<END
version: 0.1
storage: {filesystem: {rootdirectory: /run/registry}, delete: {enabled: true}}
http: {addr: "$registry"}
END
    docker-registry serve /run/registry.yaml >"${logs:?}/registry.log" 2>&1 &
    await curl -fso /dev/null http://$registry/v2/

    program_layer shell "$(command -v busybox)" sh cat dd head nc seq sleep touch xargs
    push shell
    push pause
}

digest() {
    echo "sha256:$(sha256sum <"$1" | cut -d' ' -f1)"
}

# pack LAYER: turns the directory /run/layer into a layer.
pack() {
    tar -C /run/layer -cf "/run/$1.tar" .
    rm -r /run/layer
    digest "/run/$1.tar" >"/run/$1.id"
    gzip -1 "/run/$1.tar"
}

# program_layer LAYER PROGRAM NAME...: builds a layer with a program, its libraries, and names for it in /bin.
program_layer() (
    layer=$1
    install -D "$2" "/run/layer/opt/$layer"
    ldd "$2" 2>/dev/null | grep -o '/[^ ]*' | xargs -I{} install -D {} /run/layer{}

    shift 2
    mkdir /run/layer/bin
    for name; do ln -s "/opt/$layer" "/run/layer/bin/$name"; done
    pack "$layer"
)

# ballast_layer LAYER MIB DEVICE: builds a layer with one file, which is read from a device.
ballast_layer() {
    mkdir /run/layer
    head -c "$2M" "$3" >"/run/layer/$1"
    pack "$1"
}

# upload REPOSITORY TYPE FILE: stores a blob, and prints its descriptor.
upload() (
    digest=$(digest "$3")
    location=$(curl -fsS -X POST -w '%header{location}' "http://$registry/v2/$1/blobs/uploads/")
    curl -fsS -T "$3" "$location&digest=$digest"
    printf '{"mediaType": "%s", "digest": "%s", "size": %s}' "$oci.$2" "$digest" "$(wc -c <"$3")"
)

# push REPOSITORY LAYER...: stores REPOSITORY:1, with the layers on top of busybox.
push() (
    target=$1
    shift
    layers=''
    ids=''
    for layer in shell "$@"; do
        layers="$layers,$(upload "$target" layer.v1.tar+gzip "/run/$layer.tar.gz")"
        ids="$ids,\"$(cat "/run/$layer.id")\""
    done

    cat >/run/config.json <<END
{"os": "linux", "architecture": "$(uname -m | sed 's/x86_64/amd64/; s/aarch64/arm64/')", "author": "$target",
 "config": {"Cmd": ["/bin/sleep", "9999"]}, "rootfs": {"type": "layers", "diff_ids": [${ids#,}]}}
END
    curl -fsS -X PUT -H "Content-Type: $oci.manifest.v1+json" -d @- "http://$registry/v2/$target/manifests/1" <<END
{"schemaVersion": 2, "mediaType": "$oci.manifest.v1+json", "layers": [${layers#,}],
 "config": $(upload "$target" config.v1+json /run/config.json)}
END
)

# lose_layer REPOSITORY LAYER
lose_layer() {
    curl -fsS -X DELETE "http://$registry/v2/$1/blobs/$(digest "/run/$2.tar.gz")"
}
