#!/bin/sh
# A hook for mmdebstrap. Downloads the kernel $2, and the further packages after it, into a directory of the root $1.
#
# A kernel can be spread over packages that depend on each other. Their names vary, so their files decide.
set -eu
export APT_CONFIG="$MMDEBSTRAP_APT_CONFIG"
root=$1
kernel=$2
shift 2
mkdir -p "$root/bootfabric-kernel/next"
cd "$root/bootfabric-kernel/next"

download() {
    apt-get -q -o APT::Sandbox::User=root download "$@"
}

# Whether the package $1 has parts of a kernel, or has nothing but documentation and so only stands for others.
is_of_kernel() {
    files=$(dpkg-deb --fsys-tarfile "$1" | tar -t | grep -v '/$' | grep -v '^\./usr/share/' || true)
    [ -z "$files" ] || printf '%s\n' "$files" | grep -v '/\(build\|source\)$' | grep -q '^\./\(boot\|\(usr/\)\?lib/modules\)/'
}

# Prints the first choice of each dependency of the package $1, as NAME or NAME=VERSION.
dependencies() {
    dpkg-deb --field "$1" Depends | tr ',' '\n' | sed 's/|.*//; s/:any//; s/(= *\([^)]*\))/=\1/; s/(.*//; s/ //g'
}

# Whether a look at the package $1 is worth its download.
may_be_of_kernel() {
    case $1 in *firmware* | *microcode* | *-headers-*) return 1 ;; esac
    # A virtual package has no record.
    [ -n "$(apt-cache show "$1" 2>/dev/null)" ]
}

todo=$kernel
seen=
while [ -n "$todo" ]; do
    next=
    for package in $todo; do
        case "$seen " in *" ${package%%[=/]*} "*) continue ;; esac
        seen="$seen ${package%%[=/]*}"
        [ "$package" = "$kernel" ] || may_be_of_kernel "$package" || continue
        download "$package"
        for file in ./*.deb; do
            if [ "$package" = "$kernel" ] || is_of_kernel "$file"; then
                next="$next $(dependencies "$file")"
                mv "$file" ..
            else
                rm "$file"
            fi
        done
    done
    todo=$(printf '%s' "$next" | xargs)
done

cd ..
rmdir next
[ $# = 0 ] || download "$@"
