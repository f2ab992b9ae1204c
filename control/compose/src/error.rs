//! What stops reading a project, and what is only reported.

use std::collections::{BTreeMap, BTreeSet};

use rung_bundle::build::PlanError;
use rung_bundle::manifest::project::Declared;
use serde::Serialize;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Unreadable(#[from] PlanError),
    #[error("{place}: {reason}")]
    Invalid { place: String, reason: String },
}

pub fn invalid(place: &str, reason: impl ToString) -> Error {
    Error::Invalid { place: place.to_owned(), reason: reason.to_string() }
}

#[derive(Default, Serialize)]
pub struct Findings {
    pub warnings: BTreeSet<String>,
    /// What cannot be honored and why, by the name that `[compose] accept` takes.
    pub unsupported: BTreeMap<String, String>,
    #[serde(skip)]
    pub declared: Declared,
    /// The files from which services get variables or secrets, each with the names of its secrets.
    #[serde(skip)]
    pub(crate) secret_files: BTreeMap<String, BTreeSet<String>>,
    /// The path of `.env`, and those of its variables that the Compose files read.
    #[serde(skip)]
    pub(crate) interpolated: (String, BTreeMap<String, String>),
}

impl Findings {
    pub fn warn(&mut self, subject: &str, text: impl std::fmt::Display) {
        self.warnings.insert(format!("{subject}: {text}"));
    }

    pub fn refuse(&mut self, subject: &str, key: &str, why: impl ToString) {
        self.unsupported.insert(format!("{subject}.{key}"), why.to_string());
    }
}
