#!/usr/bin/env bash
# Runs cargo-deny, and installs it into target/ if it is missing.
#
#   scripts/ci/check-dependencies.sh [CHECK...]      by default, those that need no advisory database
set -euo pipefail
cd "$(dirname "$0")/../.."

version=0.19.0
prefix=$PWD/target/cargo-deny-$version
PATH=$prefix/bin:$PATH
if ! command -v cargo-deny >/dev/null; then
    { command -v micromamba >/dev/null &&
        micromamba create --quiet --yes --prefix "$prefix" --channel conda-forge "cargo-deny=$version"; } ||
        cargo install --quiet --debug --locked --root "$prefix" "cargo-deny@$version"
fi
[ $# -gt 0 ] || set -- bans licenses sources
exec cargo-deny --locked check --hide-inclusion-graph "$@"
