#!/usr/bin/env bash
# Prints the libraries that the static program contains, then their licence files. Equal files are printed once.
set -euo pipefail
export LC_ALL=C
cd "$(dirname "$0")/.."
crates=$(cargo tree --quiet --locked --package bootfabric --target "${1:-$(uname -m)}-unknown-linux-musl" \
    --edges normal,no-proc-macro --prefix none --format '{p} {l}' | grep -v ' (/' | sed 's/ (\*)$//' | sort -u)

echo "bootfabric contains Rust's standard library (MIT OR Apache-2.0), the C library musl (MIT), and these crates:"
echo
echo "$crates"

declare -A printed
# Prints the file $2 under the title $1.
show() {
    local sum
    sum=$(sha256sum <"$2")
    printf '\n==== %s\n\n' "$1"
    if [ -n "${printed[$sum]:-}" ]; then
        echo "The same as ${printed[$sum]}."
    else
        printed[$sum]=$1
        cat "$2"
    fi
}

[ ! -e /usr/share/doc/musl/copyright ] || show musl /usr/share/doc/musl/copyright
while read -r name version _; do
    copies=("${CARGO_HOME:-$HOME/.cargo}"/registry/src/*/"$name-${version#v}")
    if [ ! -d "${copies[0]}" ]; then
        echo "Warning: the notices lack the licence files of $name: cargo's registry has no copy of it." >&2
        continue
    fi
    while IFS= read -r file; do
        show "$name $version: $file" "${copies[0]}/$file"
    done < <(find "${copies[0]}" -type f \( -iname 'licen[cs]e*' -o -iname 'copying*' -o -iname 'copyright*' -o -iname 'notice*' \) \
        ! -name '*.rs' -printf '%P\n' | sort)
done <<<"$crates"
