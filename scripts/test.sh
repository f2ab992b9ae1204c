#!/usr/bin/env bash
# Builds Rung and runs its tests. See docs/how-to/run-the-tests.md.
#
#   scripts/test.sh                        unit tests, simulations and a failover of every store
#   scripts/test.sh ci                     also the linters, the large suites, and more cluster tests
#   scripts/test.sh clusters [SUBJECT...]  cluster tests at their quick sizes
#   scripts/test.sh long [SUBJECT...]      all jobs, with larger sizes and a random seed
#   scripts/test.sh citus                  the tests that need the Citus extension, which must be installed
#   scripts/test.sh server [PART...]       the Debian package on emulated servers, as root
#
# A SUBJECT is a folder of tests/tests/cluster, or a regular expression for job names.
# With --list after the first argument, the jobs are only printed.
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
# A fresh clone in CI is built only once. In a working tree, changing the mode would rebuild every crate.
if [ "${CI:-}" = true ]; then
    if compgen -G 'target/debug/incremental/*' >/dev/null; then incremental=1; else incremental=0; fi
    export CARGO_INCREMENTAL=${CARGO_INCREMENTAL:-$incremental}
fi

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

scripts/ci/install-test-tools.sh compiler
exec python3 scripts/ci/run_tests.py "${1:-default}" "${@:2}"
