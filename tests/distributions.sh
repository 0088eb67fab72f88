#!/usr/bin/env bash
# Builds the Containerfiles of the guide from their registries, and boots each system in virtual machines.
#
#   tests/distributions.sh PROGRAM [rocky|rocky10|alma|ubuntu|bootc]...
#
# Needs root, buildah, and about 10 GB in TMPDIR. Logins and mirrors are those of containers-registries.conf(5).
set -euo pipefail
[ $# -ge 1 ] || { sed -n '2,6s/^#* *//p' "$0" >&2; exit 2; }
program=$(realpath "$1")
shift
[ $# -gt 0 ] || set -- rocky rocky10 alma ubuntu bootc
files=$(realpath "$(dirname "$0")/../docs/examples/containers")
for name in "$@"; do
    [ -e "$files/$name.Containerfile" ] || { echo "There is no $files/$name.Containerfile." >&2; exit 2; }
done

work=$(mktemp -d)
trap 'rm -rf --one-file-system "$work"' EXIT

# The computer's own images stay as they are.
build() {
    buildah --root "$work/storage" --runroot "$work/run" --storage-driver vfs "$@"
}

try() {
    build build --isolation chroot --file "$files/$1.Containerfile" --tag "oci-archive:$work/image.tar" "$files" ||
        { echo "$1: buildah cannot build it" >>"$work/results"; return 1; }
    build rmi --all --force >/dev/null
    "$program" lab try "oci-archive:$work/image.tar" -- --fast ||
        { echo "$1: FAILED" >>"$work/results"; return 1; }
    echo "$1: boots" >>"$work/results"
}

status=0
for name in "$@"; do
    try "$name" || status=1
    rm -f "$work/image.tar"
done
echo
cat "$work/results"
exit $status
