#!/bin/sh
# Measures the download size of updates of a Debian root for different chunk sizes and squashfs block sizes. The results are in
# docs/internals/benchmarks.md.
#
#   tests/chunk-sizes.sh [DIR]     DIR keeps the roots [default: target/chunk-sizes]
#
# Needs root, mmdebstrap, mksquashfs, zstd and some minutes. Packages come from this machine's apt sources
# (tests/assets.sh). BLOCKS="65536 131072" measures these block sizes instead of 131072.
set -eu

here=$(cd "$(dirname "$0")/.." && pwd)
dir=${1:-$here/target/chunk-sizes}
mkdir -p "$dir"
dir=$(cd "$dir" && pwd)
blocks=${BLOCKS:-131072}

# Appends a line to 200 small files of the system.
touch_files='cd "$1" && find usr etc -xdev -type f -size +0 -size -64k | sort >/tmp/small && n=$(wc -l </tmp/small) &&
    awk -v each=$((n / 200)) "NR % each == 0" /tmp/small | head -n 200 | while read -r f; do echo "# touched" >>"$f"; done'

root() { env BOOTFABRIC_ASSETS="$dir" "$@" "$here/tests/assets.sh" debian >/dev/null; }
root BASE=1 NAME=base
root NAME=updated
root BASE=1 NAME=added ADD=rsyslog,vim-tiny,less
root BASE=1 NAME=touched HOOK="$touch_files"

# The options of src/image/root/pack.rs, except for the block size.
pack() {
    [ -e "$dir/$1.$2.squashfs" ] || SOURCE_DATE_EPOCH=1700000000 mksquashfs - "$dir/$1.$2.squashfs" -tar -comp zstd \
        -Xcompression-level 15 -b "$2" -no-fragments -noappend -no-progress -quiet -no-recovery \
        -root-mode 0755 -root-uid 0 -root-gid 0 <"$dir/$1.tar" >/dev/null 2>&1
}

# Prints the size of the files of root $1 that differ from base, compressed as one tar.
changed() {
    for name in base "$1"; do
        [ -d "$dir/$name" ] || { mkdir "$dir/$name.new" && tar -xf "$dir/$name.tar" -C "$dir/$name.new" --exclude='./dev/*' &&
            mv "$dir/$name.new" "$dir/$name"; }
        (cd "$dir/$name" && find . -type f -exec sha256sum {} + | sort) >"$dir/$name.sums"
    done
    comm -13 "$dir/base.sums" "$dir/$1.sums" | cut -c67- | sort >"$dir/$1.changed"
    tar -C "$dir/$1" -cf - -T "$dir/$1.changed" | zstd -15 -c | wc -c
}

for block in $blocks; do
    pack base "$block"
    for version in updated added touched; do
        pack "$version" "$block"
        bytes=$(changed "$version")
        echo "$version, blocks of $block: $(wc -l <"$dir/$version.changed") files changed, $bytes bytes compressed"
        (cd "$here" && cargo run --quiet --release -p fabric --example chunk_sizes -- \
            "$dir/base.$block.squashfs" "$dir/$version.$block.squashfs" "$bytes")
    done
done
