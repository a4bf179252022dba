# shellcheck shell=sh
set -e
to=$(command -v mesh || echo /usr/local/bin/mesh)
rm -f "$to".new*
new=$(mktemp "$to.new.XXXXXX")
trap 'rm -f "$new"' EXIT
cat > "$new"
sum=$(sha256sum < "$new")
if [ "${sum%% *}" != "@SHA256@" ]; then
    echo "the copy of the binary is incomplete or damaged; $to is unchanged" >&2
    exit 1
fi
chmod 755 "$new"
if ! "$new" --version > /dev/null; then
    echo "the new binary does not run on this machine; $to is unchanged" >&2
    exit 1
fi
sync "$new"
mv "$new" "$to"
sync "${to%/*}"
systemctl restart mesh
