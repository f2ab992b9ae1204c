//! Ruby: Bundler's gems in `.gems`, and Rails' assets.

use super::source::broken_lock;
use super::version::{Dialect, Wanted, version_file};
use super::{Phase, PlanError, Source, Step};

const LIBRARY: &str = include_str!("ruby.sh");

/// A Gemfile is a program and may read other files too; `bundle check` notices their effect.
const INPUTS: [&str; 4] = ["Gemfile", "Gemfile.lock", ".bundle/config", "vendor/cache"];

pub(super) fn steps(source: &dyn Source) -> Result<Vec<Step>, PlanError> {
    let Some(gemfile) = source.merged_text("Gemfile")? else { return Ok(Vec::new()) };
    let lock = lock(source).map_err(broken_lock("bundle lock"))?;
    let mut steps = vec![
        wanted(source, &gemfile)?.check(LIBRARY, "ruby_check"),
        Step::call(Phase::Install, "install gems with Bundler", LIBRARY, ["ruby_install"])
            .installing(".gems", &INPUTS),
    ];
    let uses = |gem: &str| {
        let mut lines = gemfile.lines().filter(|line| line.trim_start().starts_with("gem"));
        lock.contains(&format!(" {gem} (")) || lines.any(|l| quoted(l).next() == Some(gem))
    };
    let pipelines = ["propshaft", "sprockets-rails", "shakapacker", "webpacker", "vite_rails"];
    // Rails 6 depends on Sprockets even in apps that have no assets.
    let has_assets = ["app/assets", "app/javascript", "app/frontend"].iter().any(|p| source.has(p));
    if source.has("config/application.rb") && has_assets && pipelines.into_iter().any(uses) {
        let words = ["rails_assets", if uses("pg") { "postgres" } else { "other" }];
        steps.push(Step::call(Phase::Assets, "precompile Rails' assets", LIBRARY, words));
    }
    Ok(steps)
}

fn lock(source: &dyn Source) -> Result<String, PlanError> {
    match source.merged_text("Gemfile.lock")? {
        Some(text) if !text.lines().any(|line| line == "DEPENDENCIES") => {
            Err(PlanError::invalid("Gemfile.lock", "it has no DEPENDENCIES section"))
        }
        text => Ok(text.unwrap_or_default()),
    }
}

fn wanted(source: &dyn Source, gemfile: &str) -> Result<Wanted, PlanError> {
    let mut wanted = Wanted::any("Ruby").defaulting_to(&["3.3", "3.4"]);
    match version_file(source, ".ruby-version")?.as_deref() {
        None => wanted.pin_from_tool_versions(source, "ruby", 2)?,
        Some("system") => {}
        Some(text) => wanted.pin(".ruby-version", text.trim_start_matches("ruby-"), 2)?,
    }
    // Only literal versions: Bundler checks the computed ones.
    let literal = |line: &&str| line.starts_with("ruby \"") || line.starts_with("ruby '");
    if let Some(line) = gemfile.lines().find(literal).filter(|line| !line.contains("#{")) {
        let versions: Vec<_> = quoted(line.split([':', '#']).next().unwrap_or(line)).collect();
        wanted.constrain("Gemfile", Some(&versions.join(", ")), Dialect::Other)?;
    }
    wanted.accept_series(2);
    Ok(wanted)
}

/// The string literals in a line of Ruby.
fn quoted(line: &str) -> impl Iterator<Item = &str> {
    line.split(['"', '\'']).skip(1).step_by(2)
}
