#!/usr/bin/env bash
# Measures a program, and writes the tables of docs/internals/benchmarks.md. `make bench` runs it with that of the packages.
#
#   tests/bench/run.sh PROGRAM [SECTION...]     the default is all of `with_tables` below, and `tests`
#
# The output of a section replaces the lines between `<!-- begin SECTION -->` and `<!-- end SECTION -->` on the page.
# `cold-start` also writes the chart of the README. The top of each benchmark lists the variables that change it. With one
# of them, or after a failure, the output is only in target/bench.
set -euo pipefail
with_tables=(login cold-start simulation swarm stragglers pair rest dhcp files import inputs site lab whole-way secure-boot ipv6)
BOOTFABRIC_PROGRAM=$(realpath -e "$1")
export BOOTFABRIC_PROGRAM
shift
cd "$(dirname "$0")/../.."
PATH=${BOOTFABRIC_ASSETS:-${XDG_CACHE_HOME:-$HOME/.cache}/bootfabric}/servers/bin:$PATH:/usr/sbin:/sbin
page=docs/internals/benchmarks.md
results=$PWD/target/bench

[ $# -gt 0 ] || set -- "${with_tables[@]}" tests
for section in "$@"; do
    if [[ " ${with_tables[*]} tests " != *" $section "* ]]; then
        echo "There is no section $section. These exist: ${with_tables[*]} tests" >&2
        exit 2
    fi
done

bench() {
    local name=$1
    shift
    cargo bench --quiet --profile harness --workspace --bench "$name" -- "$@"
}

# Prints a row for the arguments of `lab sim --cold-start`.
simulate() {
    # shellcheck disable=SC2086 # The arguments are separate words.
    "$BOOTFABRIC_PROGRAM" lab sim --cold-start --size 1024 --firmware-time 0 --json $1 2>/dev/null | python3 -c '
import json, sys
run = json.load(sys.stdin)
sides = [run["fabric"], run["central"]]
cells = [side[time] for time in ["last_kernel", "last"] for side in sides]
print(f"| `{sys.argv[1]}` |", " | ".join(f"{cell:.1f}" for cell in cells), "|")' "$1"
}

# Runs a section, and prints its tables. The caller tests the result, so `set -e` does not apply here.
measure() {
    case $1 in
        login | rest | dhcp | import | inputs | lab | ipv6 | whole-way | secure-boot) bench "${1/-/_}" ;;
        cold-start) PLOT=$results/cold-start.svg bench cold_start ;;
        site)
            local released
            released=$(tests/released/build.sh) || return
            BOOTFABRIC_RELEASED=$released bench site
            ;;
        swarm) bench swarm crowd gigabit single kill ;;
        stragglers) bench swarm late straggler loss ;;
        pair) bench swarm pair ;;
        simulation)
            printf '\n| seconds after the firmware | last kernel | last kernel, central server | last root | last root, central server |\n'
            echo '|---|---|---|---|---|'
            simulate '--nodes 100 --rate 1gbit' || return
            simulate '--nodes 100 --rate 25gbit' || return
            simulate '--nodes 100 --rate 25gbit --firmware-rate 80mbit'
            ;;
        # It runs the library in its own process, so it needs the release profile itself.
        files) ROUNDS=${ROUNDS:-3} cargo bench --quiet -p pxe --bench file_services ;;
    esac
}

# Prints the variables of the environment whose names are strings in a benchmark, except those that change no scenario.
changed_variables() {
    local name
    for name in $(grep -rhoE --include='*.rs' '"[A-Z][A-Z_]+"' tests/bench pxe/benches | tr -d '"' | sort -u); do
        case $name in
            BOOTFABRIC_PROGRAM | PATH | PLOT | RUST_BACKTRACE | XDG_CACHE_HOME) ;;
            *) if printenv "$name" >/dev/null; then echo "$name"; fi ;;
        esac
    done
}

# Prints the kind and size of the program. Cargo names its directory after the profile.
kind_of_build() {
    local kind='a program'
    case $BOOTFABRIC_PROGRAM in
        */release/bootfabric) kind="a release build${CARGO_PROFILE_RELEASE_LTO:+ (\`lto = $CARGO_PROFILE_RELEASE_LTO\`)}" ;;
        */debug/bootfabric) kind='a debug build' ;;
    esac
    echo "$kind of $((($(stat -c %s "$BOOTFABRIC_PROGRAM") + 500000) / 1000000)) MB"
}

# Replaces the block of the section $1 on the page with the file $2.
replace_block() {
    awk -v first="<!-- begin $1 -->" -v last="<!-- end $1 -->" -v block="$2" '
        $0 == last && is_inside { is_inside = 0; is_replaced = 1 }
        !is_inside { print }
        $0 == first { is_inside = 1; while ((getline line <block) > 0) print line }
        END { exit !is_replaced }' "$page" >"$results/page" || { echo "$page lacks the markers of $1." >&2; exit 1; }
    cp "$results/page" "$page"
}

version=$("$BOOTFABRIC_PROGRAM" --version)
commit=$(sed -n 's/.*(\(.*\))$/\1/p' <<<"$version")
build=$(kind_of_build)
# Ask git now: the first table that is written makes the checkout dirty.
checkout=$(git describe --always --dirty --abbrev=7 --exclude='*' 2>/dev/null || true)
echo "$version: $build"

variables=$(changed_variables | paste -sd ' ')
obstacle=
[ -n "$commit" ] || obstacle='the program names no commit'
[ -z "$variables" ] || obstacle="these variables change a scenario: $variables"
[ -z "$obstacle" ] || echo "$page stays as it is, because $obstacle." >&2

mkdir -p "$results"
status=0
for section in "$@"; do
    printf '\n## %s\n' "$section"
    # These measure the build for tests, and print no tables.
    if [ "$section" = tests ]; then
        tests/run.sh --bench --no-capture || status=1
        continue
    fi
    block=$results/$section.md
    if ! measure "$section" | tee "$block"; then
        echo "The section $section has failed, so its block in $page stays as it is." >&2
        status=1
        continue
    fi
    [ -z "$obstacle" ] || continue
    measured="commit \`$commit\`: $build"
    [ "$section" != files ] || measured="commit \`${checkout:-unknown}\`: a release build of the library \`pxe\`"
    printf '\nMeasured with %s.\n\n' "$measured" >>"$block"
    replace_block "$section" "$block"
    [ "$section" != cold-start ] || cp "$results/cold-start.svg" docs/internals/cold-start.svg
    echo "Wrote the tables of $section to $page." >&2
done
exit $status
