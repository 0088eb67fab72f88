#!/usr/bin/env bash
# Installs the program and its files, for `make install` and for all packages. Starts and enables nothing.
#
#   packaging/install.sh PROGRAM PREFIX [DESTDIR]
#
# The service's settings go to $SYSCONFDIR/default/bootfabric, unless that file exists. SYSCONFDIR is /etc for the
# prefixes /usr and /usr/local, and PREFIX/etc for others. If PROGRAM does not run here, NATIVE names one that does.
set -euo pipefail
umask 022
[ $# -ge 2 ] || { sed -n '2,7s/^#* *//p' "$0" >&2; exit 2; }
program=$(realpath -e "$1") prefix=$(realpath -ms "$2/") destdir=${3:-}
prefix=${prefix%/}
native=${NATIVE:-$program}
here=$(dirname "$(realpath "$0")")
source=${here%/*}
case $prefix in
    /usr | /usr/local) settings=${SYSCONFDIR:-/etc}/default/bootfabric ;;
    *) settings=${SYSCONFDIR:-$prefix/etc}/default/bootfabric ;;
esac
share=$destdir$prefix/share
doc=$share/doc/bootfabric

# Writes standard input to the file $1.
put() {
    mkdir -p "$(dirname "$1")"
    cat >"$1"
}

# Writes the manual pages of the command with the words $@, and of those below it.
manual() {
    local name help command
    name=$(IFS=- && echo "$*")
    # Without a terminal and without COLUMNS, each option takes one line. The usage shows the name that it is called by.
    help=$(exec -c -a bootfabric "$native" "${@:2}" --help </dev/null 2>&1)
    env WORDS="$*" VERSION="$version" DATE="$date" SETTINGS="$settings" DOC="$prefix/share/doc/bootfabric" \
        awk -f "$here/manual.awk" <<<"$help" | put "$share/man/man1/$name.1"
    while read -r command; do
        manual "$@" "$command"
    done < <(sed -n '/^Commands.*:$/,/^$/{/^  help /d;s/^  \([a-z][^ ]*\).*/\1/p}' <<<"$help")
}

# This replaces the file and does not write into it, so a running node is not disturbed.
install -D "$program" "$destdir$prefix/bin/bootfabric"
"$here/install-loaders.sh" "${program%/*}" "$destdir$prefix"

"$native" completions bash | put "$share/bash-completion/completions/bootfabric"
"$native" completions zsh | put "$share/zsh/site-functions/_bootfabric"
"$native" completions fish | put "$share/fish/vendor_completions.d/bootfabric.fish"

version=$("$native" --version)
date=$(date -u -d "@${SOURCE_DATE_EPOCH:-$(stat -c %Y "$program")}" +%F)
manual bootfabric

# Help texts and errors name pages as docs/SUBJECT/NAME.md, so the pages keep these paths.
while IFS= read -r file; do
    put "$doc/$file" <"$source/$file"
    case $file in
        *.toml | *.steps | *.yml | *.yaml) put "$doc/examples/${file##*/}" <"$source/$file" ;;
    esac
done < <(cd "$source" && find README.md CHANGELOG.md SECURITY.md LICENSE-* docs -type f)
put "$doc/examples/bootfabric.default" <"$here/bootfabric.default"

unit=$(<"$here/bootfabric-up.service")
unit=${unit//@PROGRAM@/"$prefix/bin/bootfabric"}
put "$destdir$prefix/lib/systemd/system/bootfabric-up.service" <<<"${unit//@SETTINGS@/"$settings"}"
put "$destdir$prefix/lib/systemd/system-preset/80-bootfabric.preset" <"$here/80-bootfabric.preset"
if [ ! -e "$destdir$settings" ] && ! install -D -m 644 "$here/bootfabric.default" "$destdir$settings"; then
    echo "Warning: the service needs $settings: copy $doc/examples/bootfabric.default there." >&2
fi
