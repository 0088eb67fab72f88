#!/usr/bin/env bash
# Runs all tests, then lists those that needed a retry, the ten slowest, and how many passed.
#
#   tests/run.sh [--soak] [ARGUMENT...]     arguments go to `cargo nextest run`, for example the name of a test
#
# --soak runs only the tests that are marked `ignored` because they take long, about four hours on two processors:
#
#  100 min   virtual machines (Debians, SELinux, drivers, disks, rollouts, the examples of the lab's guide), large files, large simulated swarms
#   30 min   the packages in a virtual machine, and a release build by `cargo install`
#    4 min   a million simulated rollouts
#   25 min   the membership of 200 nodes
#   20 min   simulated DHCP clients in a nearly full pool
#   10 min   the last release beside this program; `make soak` builds it once, which takes 10 minutes more
#    7 min   a rollout over 64 machines, and tests that compare times
set -euo pipefail
cd "$(dirname "$0")/.."
PATH=$PATH:/usr/sbin:/sbin:${BOOTFABRIC_ASSETS:-${XDG_CACHE_HOME:-$HOME/.cache}/bootfabric}/servers/bin

# The tests with virtual machines together. A new one has to replace or join another, or to become a soak test.
machine_minutes=30

profile=default
selection=()
if [ "${1:-}" = --soak ]; then
    profile=soak
    selection=(--run-ignored only)
    machine_minutes=240
    shift
fi
if [ "$(id -u)" != 0 ]; then
    echo "The tests make network namespaces and need root: run 'sudo -E make test'." >&2
    exit 1
fi

# Many tests wait for timeouts and slow links. One more test than there are processors uses that time.
export NEXTEST_TEST_THREADS=${NEXTEST_TEST_THREADS:-$(($(nproc) + 1))}

# Prints what an agent would change if a test let it configure this computer.
system() {
    uname -n
    sha256sum /etc/{hostname,hosts,passwd,group,fstab,bootfabric/configured} 2>/dev/null || true
}
system_before=$(system)

report=target/nextest/$profile/junit.xml
rm -f "$report"
code=0
cargo nextest run --profile "$profile" --cargo-profile ci --workspace "${selection[@]}" "$@" || code=$?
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
sort -rn <<<"$results" | awk 'NR <= 10 { printf "%7.0f s  %s %s\n", $1, $3, $4 }'
awk -v most="$machine_minutes" '$4 ~ /^vm::/ { minutes += $1 / 60 }
    END { if (minutes > most) printf "\nWarning: tests with virtual machines took %.0f minutes together; the budget is %d.\n", minutes, most }' <<<"$results"
if grep -q '^[^ ]* retried ' <<<"$results"; then
    echo
    echo "These tests passed only when they were repeated. Find out why before they fail for good:"
    awk '$2 == "retried" { print "  " $3, $4 }' <<<"$results"
fi
echo
awk '{ count[$2]++ } END {
    printf "%d tests run: %d passed, %d of them after a retry; %d failed\n",
        NR, count["passed"] + count["retried"], count["retried"], count["failed"] }' <<<"$results"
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
