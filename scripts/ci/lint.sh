#!/usr/bin/env bash
# Runs rustfmt, clippy, cargo-deny, shellcheck, ruff and mypy, and compiles the fuzz targets.
#
#   scripts/ci/lint.sh [scripts]      with `scripts`, only the checks of shell and Python files
set -euo pipefail
cd "$(dirname "$0")/../.."
PATH=$PWD/target/test-clients/python/bin:$PATH

# The files with this extension, except those that .ci/lint-exempt lists.
files() {
    find . \( -name target -o -name '.?*' ! -name .ci \) -prune -o -type f -name "*.$1" -printf '%P\n' |
        grep -vxFf .ci/lint-exempt | sort
}

status=0
mapfile -t shell < <(files sh)
mapfile -t python < <(files py)
shellcheck .ci/run scripts/packaging/{rung-setup,postinst,prerm,postrm} "${shell[@]}" || status=1
ruff check --quiet --no-cache "${python[@]}" || status=1
mapfile -t typed < <(files py | grep -vE '(^|/)(tests/|test_[^/]*$)')
mypy --strict --follow-imports silent --no-error-summary --cache-dir target/mypy "${typed[@]}" || status=1

if [ "${1:-}" != scripts ]; then
    scripts/ci/check-dependencies.sh || status=1
    cargo fmt --all --check || status=1
    scripts/ci/build.sh clippy --workspace --all-targets --features rung-fuzz/targets --quiet -- -D warnings ||
        status=1
    # `--all-targets` leaves this one out.
    scripts/ci/build.sh clippy --workspace --test cluster --features rung-fuzz/targets --quiet -- -D warnings ||
        status=1
fi
exit "$status"
