#!/bin/sh
# Installs Mesh, containerd and kubectl, and starts or joins a node. See usage() below.
#
# Nothing is changed before the last line runs, so a partial download of this script is harmless.
set -eu

# `cargo xtask release --url` fills this in.
release=''

# See https://kubernetes.io/docs/tasks/tools/install-kubectl-linux/.
kubectl_release=https://dl.k8s.io/release/v1.37.0

# A download fails if it makes no progress for this many seconds.
STALL_SECONDS=60

# A new machine often runs its automatic updates first, which hold dpkg's lock.
LOCK_SECONDS=300

usage() {
    cat << 'END'
Usage: install.sh [OPTIONS] up [FLAGS]                          create a cluster
       install.sh [OPTIONS] join ADDRESS --token TOKEN [FLAGS]  join a cluster
       install.sh [OPTIONS]                                     only install

FLAGS are those of `mesh up` and `mesh join`. The node runs as a systemd service.

Options:
  --from LOCATION          HTTPS URL or directory with the release's SHA256SUMS and packages
  --kubectl-from LOCATION  The same for a mirror of a Kubernetes release, which has bin/linux/
  --no-kubectl             Do not install kubectl
END
}

fail() {
    printf 'error: %s\n' "$*" >&2
    exit 1
}

has() {
    command -v "$1" > /dev/null
}

check_host() {
    [ "$(uname -s)" = Linux ] || fail "Mesh runs only on Linux"
    [ "$(id -u)" = 0 ] || fail "the installer needs root: run it with sudo"

    processor=$(uname -m)
    case $processor in
        x86_64) architecture=amd64 ;;
        aarch64) architecture=arm64 ;;
        *) fail "Mesh runs on x86_64 and aarch64, but this machine is $processor" ;;
    esac

    if [ -e /etc/debian_version ]; then
        format=deb
        # Raspberry Pi OS can have 32-bit programs on a 64-bit kernel.
        [ "$(dpkg --print-architecture)" = "$architecture" ] || fail "Mesh needs a 64-bit operating system"
    elif has dnf; then
        format=rpm
    else
        fail "the installer needs apt or dnf; install the release's RPM package or tarball by hand"
    fi

    if has mesh && [ "$(readlink -f "$(command -v mesh)")" != /usr/bin/mesh ]; then
        fail "$(command -v mesh) was installed without a package, and would hide the package's binary"
    fi
}

# Checksums come from the same place as the files, so the transport must prove who serves them.
check_location() {
    case $1 in
        https://*) ;;
        *://*)
            printf '%s\n' "$1" | grep -Eq '^http://(127\.0\.0\.1|localhost)(:[0-9]+)?(/|$)' ||
                fail "$1 is not an HTTPS URL; use one, or copy the files into a directory on this machine"
            ;;
        *) [ -d "$1" ] || fail "$1 is neither an HTTPS URL nor a directory" ;;
    esac
}

# fetch LOCATION NAME: saves a file in $downloads.
fetch() {
    case $1 in
        *://*)
            has curl || fail "the installer needs curl to download $1/$2"
            curl --fail --silent --show-error --globoff --location --proto-redir =https --retry 3 \
                --connect-timeout "$STALL_SECONDS" --speed-time "$STALL_SECONDS" --speed-limit 1 \
                --output "$downloads/$2" "$1/$2"
            ;;
        *) cp -- "$1/$2" "$downloads/$2" ;;
    esac || fail "cannot download $1/$2. Nothing was installed; check the location and repeat the command"
}

# fetch_verified LOCATION NAME SHA256
fetch_verified() {
    printf 'Downloading %s\n' "$1/$2"
    fetch "$1" "$2"

    actual=$(sha256sum < "$downloads/$2")
    [ "${actual%% *}" = "$3" ] ||
        fail "$1/$2 has the wrong checksum, so it is incomplete or was changed. Nothing was installed"
}

# Sets $checksum, $package and $version from the release's SHA256SUMS.
find_package() {
    case $format in
        deb) pattern="mesh_([0-9][0-9A-Za-z.+~-]*)_$architecture\.deb" ;;
        rpm) pattern="mesh-([0-9][0-9A-Za-z.+~-]*)-1\.$processor\.rpm" ;;
    esac

    fetch "$release" SHA256SUMS
    tr -d '\r' < "$downloads/SHA256SUMS" |
        sed -En "s/^([0-9a-f]{64}) [ *]($pattern)\$/\1 \2 \3/p" > "$downloads/matches"

    matches=$(wc -l < "$downloads/matches")
    [ "$matches" = 1 ] ||
        fail "$release/SHA256SUMS lists $matches .$format packages for $processor instead of one." \
            "It must be the complete, unedited file of a release"
    read -r checksum package version < "$downloads/matches"
}

# Prints the package's state and version, or nothing if it is absent.
package_status() {
    case $format in
        deb) dpkg-query --show --showformat '${db:Status-Status} ${Version}\n' mesh ;;
        rpm) rpm --query --queryformat 'installed %{VERSION}\n' mesh ;;
    esac 2> /dev/null | grep -E '^(installed|unpacked|half-|triggers-)' || true
}

download_package() {
    find_package

    status=$(package_status)
    case $status in
        "installed $version") echo "Mesh $version is already installed" ;;
        # An interrupted installation is repeated.
        '' | *" $version") fetch_verified "$release" "$package" "$checksum" ;;
        *)
            fail "Mesh ${status#* } is installed, and this release is $version. The installer does not change" \
                "versions, because nodes must be upgraded in order (see docs/operate/upgrade.md)"
            ;;
    esac
}

download_kubectl() {
    if has kubectl; then
        echo "Keeping $(command -v kubectl)"
        return
    fi

    location=$kubectl_release/bin/linux/$architecture
    (fetch "$location" kubectl.sha256) || fail "pass --kubectl-from with a mirror, or --no-kubectl"
    fetch_verified "$location" kubectl "$(head -c 64 "$downloads/kubectl.sha256")"
}

# The package depends on containerd, runc and nftables, which come from the distribution.
install_package() {
    echo "Installing Mesh $version and containerd"

    if [ "$format" = rpm ]; then
        dnf install --assumeyes "$downloads/$package" ||
            fail "dnf failed. If it found no containerd, add Docker's repository and repeat the command"
        return
    fi

    # apt reads local packages as an unprivileged user.
    chmod a+rX "$downloads" "$downloads/$package"

    # One broken repository fails the update, but does not prevent the installation.
    apt-get update -qq || echo "warning: apt-get update failed" >&2
    DEBIAN_FRONTEND=noninteractive apt-get install -qq --no-install-recommends --no-remove \
        -o "DPkg::Lock::Timeout=$LOCK_SECONDS" "$downloads/$package" ||
        fail "apt-get failed; fix the error above and repeat the command"
}

# Renames the file into place, because the next run would keep a partial kubectl.
install_kubectl() {
    install -D -m 0755 "$downloads/kubectl" /usr/local/bin/kubectl.partial
    mv /usr/local/bin/kubectl.partial /usr/local/bin/kubectl
}

# Takes the arguments of `mesh`, which decides what they mean in the machine's state.
start_node() {
    # RPM distributions do not start a service when they install it.
    systemctl enable --quiet --now containerd

    # With this, the command does not explain how to get a kubeconfig.
    export MESH_INTERNAL_INSTALLER=1

    # The join command that `mesh up` prints already has the flag.
    case " $* " in
        *" --service "*) mesh "$@" ;;
        *) mesh "$@" --service ;;
    esac
}

write_kubeconfig() {
    # Not $HOME, which sudo may leave as another user's.
    kubeconfig=~root/.kube/config
    if [ -e "$kubeconfig" ]; then
        echo "Keeping $kubeconfig. If it is for another cluster, \`mesh kubeconfig\` prints one for this cluster."
        return
    fi

    umask 077
    mkdir -p "${kubeconfig%/*}"

    if ! reason=$(mesh kubeconfig 2>&1 > "$kubeconfig.partial"); then
        rm -f "$kubeconfig.partial"

        # A node that may never vote gets no kubeconfig, and is installed all the same.
        case $reason in
            *"cannot administer the cluster"*) echo "Wrote no kubeconfig: ${reason#error: }" && return ;;
            *) fail "the node is running, but $kubeconfig is missing: ${reason#error: }. Fix that, and repeat the command" ;;
        esac
    fi

    mv "$kubeconfig.partial" "$kubeconfig"
    echo "Wrote an administrator kubeconfig to $kubeconfig. Try: sudo kubectl get nodes"
}

print_next_step() {
    case $(mesh machine-state) in
        new | creating | uninstalled)
            echo "Next, run \`mesh up --service\` to create a cluster, or the join command of an existing one."
            ;;
        *) echo "Mesh has been used on this machine before. \`mesh status\` shows the state of its node." ;;
    esac
}

main() {
    while [ $# -gt 0 ]; do
        case $1 in
            --from | --kubectl-from)
                [ -n "${2:-}" ] || fail "$1 needs a URL or a directory"
                if [ "$1" = --from ]; then release=${2%/}; else kubectl_release=${2%/}; fi
                shift
                ;;
            --no-kubectl) kubectl_release= ;;
            -h | --help) usage && return ;;
            up | join) break ;;
            *) fail "unknown argument ${1%%=*}; see --help" ;;
        esac
        shift
    done

    # A plain `su`, and sudo on some distributions, leave these out.
    PATH=$PATH:/usr/local/bin:/usr/sbin:/sbin

    [ -n "$release" ] || fail "pass --from with the URL or directory of a release, before up or join"
    check_location "$release"
    [ -z "$kubectl_release" ] || check_location "$kubectl_release"
    check_host
    [ $# = 0 ] || [ -d /run/systemd/system ] || fail "$1 needs systemd; leave it out to only install"

    downloads=$(mktemp -d)
    trap 'rm -rf "$downloads"' EXIT
    trap 'exit 1' HUP INT TERM

    # Verify everything before the first change.
    download_package
    [ -z "$kubectl_release" ] || download_kubectl

    # Standard input may hold the token of `--token-file -`.
    [ ! -e "$downloads/$package" ] || install_package < /dev/null
    [ ! -e "$downloads/kubectl" ] || install_kubectl

    if [ $# = 0 ]; then
        print_next_step
        return
    fi

    start_node "$@"
    write_kubeconfig
}

# With the braces, a part of this line is a syntax error instead of a call without arguments.
{ main "$@"; }
