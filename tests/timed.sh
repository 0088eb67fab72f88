#!/usr/bin/env bash
# Cargo's runner for tests/run.sh. Runs a test, and appends a line to the file $CPU_TIMES: its seconds, its CPU seconds as a
# user and in the kernel, and its name. They include the processes that the test has waited for.
[ "${2:-}" = --exact ] || exec "$@"
TIMEFORMAT="%R %U %S ${NEXTEST_BINARY_ID:-} $3"
# Some commands connect to the lab's addresses themselves, such as `member ls`. They must not reach this computer's network.
# Only the tests that download loaders or build an earlier release need that.
case $3 in
    network::factory_keys::*) ;;
    network::*) set -- unshare --net sh -ec 'ip link set lo up; exec "$@"' sh "$@" ;;
esac
{ time "$@" 2>&3 3>&-; } 3>&2 2>>"$CPU_TIMES"
