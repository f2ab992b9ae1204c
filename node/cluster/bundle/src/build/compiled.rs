//! Go and Rust: binaries go to `bin`, intermediate files to the cache.

use super::source::broken_lock;
use super::version::{Dialect, Wanted, directive, mise_pin};
use super::{Phase, PlanError, Source, Step};

const LIBRARY: &str = include_str!("compiled.sh");

pub(super) fn go(source: &dyn Source) -> Result<Vec<Step>, PlanError> {
    let Some(module) = source.merged_text("go.mod")? else { return Ok(Vec::new()) };
    if directive(&module, "module").is_none() {
        return Err(PlanError::invalid("go.mod", "it has no module directive"));
    }
    check_go_sum(source).map_err(broken_lock("go mod tidy"))?;
    let mut wanted = Wanted::any("Go");
    let minimum = directive(&module, "go").map(|version| format!(">={version}"));
    wanted.constrain("go.mod", minimum.as_deref(), Dialect::Other)?;
    // As in Go itself, a newer version in go.mod takes precedence.
    if let Some((path, version)) = mise_pin(source, "go") {
        wanted.prefer(path, &version.split('.').take(2).collect::<Vec<_>>().join("."));
    }
    Ok(vec![
        wanted.check(LIBRARY, "go_check"),
        Step::call(Phase::Compile, "compile Go programs into bin/", LIBRARY, ["go_build"]),
    ])
}

fn check_go_sum(source: &dyn Source) -> Result<(), PlanError> {
    let text = source.merged_text("go.sum")?.unwrap_or_default();
    match text.lines().position(|line| !matches!(line.split_whitespace().count(), 0 | 3)) {
        Some(at) => Err(PlanError::invalid("go.sum", format!("line {} is malformed", at + 1))),
        None => Ok(()),
    }
}

pub(super) fn rust(source: &dyn Source) -> Result<Vec<Step>, PlanError> {
    let Some(cargo) = source.toml("Cargo.toml")? else { return Ok(Vec::new()) };
    let lock = source.toml("Cargo.lock").map_err(broken_lock("cargo generate-lockfile"))?;
    let mut wanted = Wanted::any("Rust");
    let minimum = [&cargo["package"], &cargo["workspace"]["package"]]
        .into_iter()
        .find_map(|package| package["rust-version"].as_str())
        .map(|version| format!(">={version}"));
    wanted.constrain("Cargo.toml", minimum.as_deref(), Dialect::Other)?;
    let words = ["rust_build"].into_iter().chain(lock.map(|_| "--locked"));
    Ok(vec![
        wanted.check(LIBRARY, "rust_check"),
        Step::call(Phase::Compile, "compile Rust programs into bin/", LIBRARY, words),
    ])
}
