#!/usr/bin/env bash
# Measures a program, and prints the tables of docs/benchmarks.md. `make bench` runs it with that of the packages.
#
#   tests/bench/run.sh PROGRAM [SECTION...]     login cold-start simulation swarm rest dhcp files import whole-way secure-boot ipv6 tests
#
# The chart of the README goes to target/cold-start.svg. The top of each benchmark lists the variables that change it.
set -euo pipefail
BOOTFABRIC_PROGRAM=$(realpath -e "$1")
export BOOTFABRIC_PROGRAM
shift
cd "$(dirname "$0")/../.."
[ $# -gt 0 ] || set -- login cold-start simulation swarm rest dhcp files import whole-way secure-boot ipv6 tests

# The benchmarks only drive the program, so they share their libraries with the tests.
bench() {
    local name=$1
    shift
    cargo bench --quiet --profile ci --workspace --bench "$name" -- "$@"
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

"$BOOTFABRIC_PROGRAM" --version
echo "The program has $(($(stat -c %s "$BOOTFABRIC_PROGRAM") / 1000000)) MB."
for section in "$@"; do
    printf '\n## %s\n' "$section"
    case $section in
        login | rest | dhcp | import | ipv6) bench "$section" ;;
        whole-way) bench whole_way ;;
        cold-start) PLOT=$PWD/target/cold-start.svg bench cold_start ;;
        swarm) bench swarm crowd gigabit single late straggler loss kill pair ;;
        simulation)
            printf '\n| seconds after the firmware | last kernel | central server | last root | central server |\n|---|---|---|---|---|\n'
            simulate '--nodes 100 --rate 1gbit'
            simulate '--nodes 100 --rate 25gbit'
            simulate '--nodes 100 --rate 25gbit --firmware-rate 80mbit'
            ;;
        # It runs the library in its own process, so it needs the release profile itself.
        files) ROUNDS=${ROUNDS:-3} cargo bench --quiet -p pxe --bench file_services ;;
        secure-boot) bench secure_boot ;;
        # These measure the build for tests.
        tests) tests/run.sh --bench --no-capture ;;
        *) echo "There is no section $section: see the top of $0." >&2; exit 2 ;;
    esac
done
