//! What the app's manifest expects of the build: programs, directories and pages.

use serde_json::Value;

use super::source::{resolve, strings};
use super::{Phase, Source, Step};

/// `rung.toml`, which is empty before `ctl init`. Its errors are reported when it is packed.
pub(super) struct App(Value);

impl App {
    pub(super) fn read(source: &dyn Source) -> Self {
        Self(source.toml("rung.toml").ok().flatten().unwrap_or_default())
    }

    /// Whether any of its commands contains this word.
    pub(super) fn runs(&self, program: &str) -> bool {
        let named = ["worker", "cron"].into_iter().filter_map(|key| self.0[key].as_object());
        let single = ["web", "release", "build"].map(|key| &self.0[key]);
        let mut sections = named.flat_map(|sections| sections.values()).chain(single);
        let keys = ["command", "before", "after"];
        sections.any(|section| keys.iter().any(|key| mentions(&section[*key], program)))
    }

    /// `[build] before` and `after`. Each is the last step of its phase.
    pub(super) fn hooks(&self) -> Vec<Step> {
        let step = |(key, phase): (&str, Phase)| {
            let words = ["/bin/sh", "-ec", self.0["build"][key].as_str()?];
            Some(Step::call(phase, format!("run [build] {key}"), "", words))
        };
        [("before", Phase::Check), ("after", Phase::Compile)].into_iter().filter_map(step).collect()
    }

    pub(super) fn has_document_root(&self) -> bool {
        self.0["web"]["document_root"].is_string()
    }

    pub(super) fn steps(&self) -> Vec<Step> {
        let mut steps = Vec::new();
        // They are mounted only at run time, but settings modules open files in them.
        let mounted = strings(&self.0["volume"]["dirs"]).chain(strings(&self.0["files"]["dirs"]));
        let mut words = vec!["create_directories".to_owned()];
        words.extend(mounted.filter_map(|path| resolve("", path)));
        if words.len() > 1 {
            steps.push(Step::call(Phase::Check, "create the data directories", "", words));
        }
        let site = &self.0["static"];
        let has_process = self.0["web"]["command"].is_string() || self.has_document_root();
        if let Some(directory) = site["dir"].as_str().filter(|_| !has_process) {
            let page = site["fallback"].as_str().unwrap_or("index.html").trim_start_matches('/');
            // Other sites may consist of assets alone.
            let is_required = site["fallback"].is_string() || self.0["release"]["check"] == true;
            let path = format!("{directory}/{page}");
            let words = ["expect_page", &path, if is_required { "fail" } else { "warn" }];
            steps.push(Step::call(Phase::Assets, "check the static site", "", words));
        }
        steps
    }
}

/// Whether a shell command contains this word, alone or as the start of a Python module path.
pub(super) fn mentions(command: &Value, program: &str) -> bool {
    let is_separator = |c: char| c.is_whitespace() || ";&|()'\"=".contains(c);
    let mut words = command.as_str().unwrap_or_default().split(is_separator);
    words.any(|word| word.split(".workers.").next() == Some(program))
}
