#!/usr/bin/env bash
# Runs all tests, then lists the ten slowest, the ten with the most CPU time, those that needed a retry, and how many passed.
#
#   tests/run.sh [--quick|--soak|--verify|--bench|--archive|--rest] [--continue] [ARGUMENT...]
#
# The tests run the program of `make build`, or else BOOTFABRIC_PROGRAM. --quick runs only those that need no root, with a
# program that is not optimised.
# Long tests are marked `ignored`. --soak runs all of them. --verify, --bench and --archive run those of one kind (see
# tests/long.sh), and --rest the others.
# --continue leaves out the long tests that have passed on the same sources.
# Further arguments go to `cargo nextest run`, for example the name of a test. Its -E adds tests to the selection.
set -euo pipefail
cd "$(dirname "$0")/.."
PATH=${BOOTFABRIC_ASSETS:-${XDG_CACHE_HOME:-$HOME/.cache}/bootfabric}/servers/bin:$PATH:/usr/sbin:/sbin

# The tests with virtual machines together. A new one has to replace or join another, or to become a soak test.
machine_minutes=10

# Prints a filter for the long tests of some kinds.
of_kinds() { echo "test(/(^|::)($(tests/long.sh "$@" | paste -sd '|'))\$/)"; }

profile=default
selection=()
filter=
if [ "${1:-}" = --quick ]; then
    profile=quick
    shift
elif [[ ${1:-} =~ ^--(soak|verify|bench|archive|rest)$ ]]; then
    profile=soak
    selection=(--run-ignored only)
    machine_minutes=240
    case $1 in
        --verify | --bench | --archive) filter=$(of_kinds "${1#--}") ;;
        --rest) filter="not $(of_kinds verify bench archive)" ;;
    esac
    shift
fi
# The output of long runs is kept as it appears, so that even a power failure loses only the running tests.
log=/dev/null
if [ $profile = soak ]; then
    # Long tests also run what the README and the guides show.
    inputs=(Cargo.* Makefile README.md build.rs .cargo .config packaging src fabric pxe netlab tests docs/0* docs/examples)
    sources=$(find "${inputs[@]}" -type f -print0 | sort -z | xargs -0 sha256sum | sha256sum)
    log=target/nextest/long-${sources:0:16}.log
    mkdir -p target/nextest
    touch "$log"
fi
if [ "${1:-}" = --continue ]; then
    shift
    mapfile -t passed < <(awk '$2 ~ /^\[/ && $1 ~ /^[A-Z]+$/ && $1 != "SLOW" { last[$NF] = $1 }
        END { for (test in last) if (last[test] ~ /^(PASS|LEAK)$/) print test }' "$log")
    echo "${#passed[@]} tests have passed on these sources, and do not run again."
    # nextest ignores `--exact --skip NAME` unless a name is selected too.
    if [ ${#passed[@]} != 0 ]; then
        filter="(${filter:-all()}) & not ($(printf 'test(=%s)\n' "${passed[@]}" | paste -sd '|'))"
        selection+=(--no-tests pass)
    fi
fi
[ -z "$filter" ] || selection+=(-E "$filter")
host=$(uname -m)
if [ $profile != quick ]; then
    if [ "$(id -u)" != 0 ]; then
        echo "The tests make network namespaces and need root: run 'sudo -E make test', or 'make quick'." >&2
        exit 1
    fi
    if [ -z "${BOOTFABRIC_PROGRAM:-}" ]; then
        make --no-print-directory build
        export BOOTFABRIC_PROGRAM=$PWD/target/$host-unknown-linux-musl/release/bootfabric
    fi
fi

# A copy of the sources, or a shallow clone, cannot build the last release.
skipped=()
if [ $profile = default ]; then
    tests/released/build.sh --unoptimised >/dev/null || {
        [ $? = 3 ] || exit 1
        skipped=(-- --skip last_release)
    }
fi

# It would let tests pass that have not run.
unset BOOTFABRIC_SKIP_LAB

# Tests often wait, so one more runs than there are processors. Most take four threads each: see .config/nextest.toml.
export NEXTEST_TEST_THREADS=${NEXTEST_TEST_THREADS:-$((4 * ($(nproc) + 1) + 3))}

# Prints what an agent would change if a test let it configure this computer.
system() {
    uname -n
    sha256sum /etc/{hostname,hosts,passwd,group,fstab,bootfabric/configured} 2>/dev/null || true
}
system_before=$(system)

report=target/nextest/$profile/junit.xml
rm -f "$report"
export CPU_TIMES=$PWD/target/nextest/$profile-times.txt
mkdir -p target/nextest
: >"$CPU_TIMES"
# The path is relative, because nextest splits it at spaces.
export "CARGO_TARGET_${host^^}_UNKNOWN_LINUX_MUSL_RUNNER=tests/timed.sh"
code=0
run=(cargo nextest run --profile "$profile" --workspace "${selection[@]}" "$@" "${skipped[@]}")
if [ $profile = soak ]; then
    CARGO_TERM_COLOR=never "${run[@]}" 2>&1 | tee -ia "$log" || code=$?
else
    "${run[@]}" || code=$?
fi
[ -e "$report" ] || exit "$code"

# One line for each test: its seconds, whether it passed (`passed`, `retried`, `failed`), and its name.
results=$(awk '
    function field(name) {
        return match($0, " " name "=\"[^\"]*\"") ? substr($0, RSTART + length(name) + 3, RLENGTH - length(name) - 4) : ""
    }
    function finish() { if (test != "") print seconds, result, test }
    /<testcase / { finish(); test = field("classname") " " field("name"); seconds = field("time"); result = "passed" }
    /<flakyFailure / { result = "retried" }
    /<(failure|error) / { result = "failed" }
    END { finish() }' "$report")

echo
echo "The slowest tests:"
sort -rn <<<"$results" | awk 'NF && NR <= 10 { printf "%7.0f s  %s %s\n", $1, $3, $4 }'
echo
echo "The most CPU time (all tests are in ${CPU_TIMES#"$PWD/"}):"
awk '{ print $2 + $3, $4, $5 }' "$CPU_TIMES" | sort -rn | awk 'NR <= 10 { printf "%7.0f s  %s %s\n", $1, $2, $3 }'
awk -v most="$machine_minutes" '$4 ~ /^vm::/ { minutes += $1 / 60 }
    END { if (minutes > most) printf "\nWarning: tests with virtual machines took %.0f minutes together; the budget is %d.\n", minutes, most }' <<<"$results"
if grep -q '^[^ ]* retried ' <<<"$results"; then
    echo
    echo "These tests passed only when they were repeated. Find out why before they fail for good:"
    awk '$2 == "retried" { print "  " $3, $4 }' <<<"$results"
fi
echo
awk 'NF { count[$2]++; all++ } END {
    printf "%d tests run: %d passed, %d of them after a retry; %d failed\n",
        all, count["passed"] + count["retried"], count["retried"], count["failed"] }' <<<"$results"
[ ${#skipped[@]} = 0 ] || echo "Warning: the tests with the last release did not run, because the history lacks its commit."
# A retry hides a race that strikes one run in three 96 times out of 100.
if [ -n "${CI:-}" ] && awk '$2 == "retried" && $4 !~ /^vm::/ { found = 1 } END { exit !found }' <<<"$results"; then
    echo "With CI set, only tests with virtual machines may need a retry." >&2
    code=1
fi
if ! changes=$(diff <(echo "$system_before") <(system)); then
    printf '\nThis computer changed during the tests. Check that each agent has `configures: false` or its own /etc:\n%s\n' "$changes" >&2
    exit 1
fi
exit "$code"
