#!/bin/sh
# A hook for mmdebstrap. Prints what decides which packages apt installs into the root $1, as lines `archive HASH`, and
# when each suite was published, as lines `published SECONDS`. If $2 is `fetch`, it first downloads what it needs.
#
# A release file has the hashes of its lists of packages, so it stands for them. Other lists are hashed themselves.
set -eu
export APT_CONFIG="$MMDEBSTRAP_APT_CONFIG"
root=$1

update() {
    apt-get -q update --error-on=any -o APT::Sandbox::User=root -o Acquire::Languages=none "$@" >&2
}

print_hash() {
    printf 'archive %s\n' "$(sha256sum | cut -c -64)"
}

# Prints `FILE ADDRESS SUITE COMPONENT` for each list of packages that no release file stands for.
lists_without_hashes() {
    printf '%s\n' "$targets" | while IFS='|' read -r file key address suite component; do
        stem=${file##*/}
        for _ in $(printf %s "$key" | tr / ' '); do stem=${stem%_*}; done
        if ! grep -qs '^SHA\(256\|512\):' "${stem}_InRelease" "${stem}_Release"; then
            if [ "$key" = Packages ]; then component=; fi
            printf '%s\n' "${file##*/} $address ${suite:-/} $component"
        fi
    done
}

cd "$root/var/lib/apt/lists"
if [ "$2" = fetch ]; then
    update -o Acquire::IndexTargets::deb::Packages::DefaultEnabled=false
fi
# shellcheck disable=SC2016 # These are apt's variables.
targets=$(apt-get indextargets --no-release-info --format '$(FILENAME)|$(METAKEY)|$(REPO_URI)|$(RELEASE)|$(COMPONENT)' 'Created-By: Packages')
others=$(lists_without_hashes)
if [ "$2" = fetch ] && [ -n "$others" ]; then
    # The installation checks the signatures, if there are any.
    printf '%s\n' "$others" | sed 's/^[^ ]*/deb [trusted=yes]/' | sort -u >"$root/tmp/others.list"
    update --no-list-cleanup -o Dir::Etc::SourceList="$root/tmp/others.list" -o Dir::Etc::SourceParts=/dev/null
fi

for file in ./*Release $(printf '%s\n' "$others" | cut -d ' ' -f 1); do
    if [ -f "$file" ]; then { printf '%s\n' "$file"; cat "$file"; } | print_hash; fi
done
for file in ./*Release; do
    if [ -f "$file" ]; then sed -n 's/^Date: //p' "$file" | head -n 1 | date -u -f - '+published %s'; fi
done
cd "$root/etc/apt"
grep -rs '' sources.list sources.list.d/* | sed "s|$root/|/|g; s|://[^/ ]*@|://@|g" | print_hash
apt-get --version | print_hash
