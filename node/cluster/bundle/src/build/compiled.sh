# shellcheck shell=sh
go_check() {
    go=$(require_tool go golang-go)
    export GOTOOLCHAIN="${GOTOOLCHAIN:-local}"
    check_version "$1" "$2" "$go" version
}

go_build() {
    mkdir -p bin
    "$go" build -o bin/ ./...
}

rust_check() {
    cargo=$(require_tool cargo cargo)
    rustc=$(require_tool rustc rustc)
    check_version "$1" "$2" "$rustc" --version
}

rust_build() {
    # Cargo detects changes by file times, which packing drops.
    find_source . -exec touch {} +
    CARGO_TARGET_DIR=$RUNG_CACHE/cargo-target "$cargo" build --release "$@" \
        --message-format json-render-diagnostics >"$HOME/artifacts.json"
    mkdir -p bin
    sed -n 's/.*"executable":"\([^"]*\)".*/\1/p' "$HOME/artifacts.json" |
        while read -r program; do cp "$program" bin/; done
}
