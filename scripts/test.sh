#!/usr/bin/env bash
# Builds Rung and runs its tests. See docs/how-to/run-the-tests.md.
#
#   scripts/test.sh                     unit tests, simulations and a failover of every store
#   scripts/test.sh ci                  the linters, the large suites, and a slice of the other cluster tests
#   scripts/test.sh clusters [PATTERN]  the cluster tests, or those that match, at their quick sizes
#   scripts/test.sh long [PATTERN]      all jobs, or those that match, with larger sizes and a random seed
#   scripts/test.sh citus               the tests that need the Citus extension, which must be installed
#   scripts/test.sh server [PART...]    the Debian package on emulated servers, as root
set -euo pipefail
exec </dev/null
[ -z "${RUNG_RELEASED:-}" ] || RUNG_RELEASED=$(realpath -m "$RUNG_RELEASED")
[ -z "${RUNG_BIN:-}" ] || RUNG_BIN=$(realpath -m "$RUNG_BIN")
cd "$(dirname "$0")/.."
export RUNG_RELEASED=${RUNG_RELEASED:-$PWD/target/released}

export CARGO_TERM_COLOR=${CARGO_TERM_COLOR:-auto}
export PYTHONDONTWRITEBYTECODE=1
[ "${1:-}" != server ] || exec python3 tests/server/main.py "${@:2}"
unset RUNG_DATA RUNG_BIN RUNG_LOG
# The linters and doc tests must compile in the same mode as scripts/ci/build.sh.
compgen -G 'target/debug/incremental/*' >/dev/null || export CARGO_INCREMENTAL=${CARGO_INCREMENTAL:-0}

case ${1:-} in
    '' | ci | clusters | citus) ;;
    long)
        export RUNG_TEST_LONG=1
        export RUNG_TEST_SEED=${RUNG_TEST_SEED:-$((RANDOM << 15 | RANDOM))}
        export RUNG_ORACLE_SCALE=${RUNG_ORACLE_SCALE:-4} RUNG_ROUNDS=${RUNG_ROUNDS:-2}
        ;;
    *) printf 'test: unknown argument %s; use none, ci, clusters, long, citus or server\n' "$1" >&2; exit 2 ;;
esac
export RUNG_TEST_SEED=${RUNG_TEST_SEED:-0}
export PROPTEST_RNG_SEED=${PROPTEST_RNG_SEED:-$RUNG_TEST_SEED}

step() { printf '\n== %s (after %s s)\n' "$1" "$SECONDS"; }

step "build, and install missing tools"
mkdir -p target
scripts/ci/install-test-tools.sh compiler
scripts/ci/install-test-tools.sh >target/install.log 2>&1 &
installer=$!
build() { scripts/ci/build.sh --message-format json-render-diagnostics "$@"; }
status=0
# `--tests` leaves out the cluster tests, and overrides `--test`.
{ build --bins --tests && build --test cluster; } >target/test-artifacts.json || status=$?
wait "$installer" || { cat target/install.log; exit 1; }
[ "$status" = 0 ] || exit "$status"

step "tests, with RUNG_TEST_SEED=$RUNG_TEST_SEED"
python3 scripts/ci/run_tests.py target/test-artifacts.json "${1:-default}" "${2:-}" || status=$?
if [ "$status" = 0 ]; then result=Passed; else result=FAILED; fi
printf '\n%s after %s s, with RUNG_TEST_SEED=%s\n' "$result" "$SECONDS" "$RUNG_TEST_SEED"
exit "$status"
