#!/usr/bin/env bash
# Cargo's runner for tests/run.sh. Runs a test, and appends a line to the file $CPU_TIMES: its seconds, its CPU seconds as a
# user and in the kernel, and its name. They include the processes that the test has waited for.
[ "${2:-}" = --exact ] || exec "$@"
TIMEFORMAT="%R %U %S ${NEXTEST_BINARY_ID:-} $3"
{ time "$@" 2>&3 3>&-; } 3>&2 2>>"$CPU_TIMES"
