//! The results of `ctl doctor`. Those about a present failure are also part of the status.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    Ok,
    Warning,
    Problem,
}

/// One result of `ctl doctor`. Without an app and a node, it concerns the cluster.
///
/// Findings travel between nodes without the optional fields; the receiver adds those.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Finding {
    pub severity: Severity,
    /// What was checked, for example `clock` or `disk`.
    pub check: String,
    pub message: String,
    /// The end of `message` if that quotes the output or the statements of `app`, which not every
    /// operator may read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output: Option<String>,
    #[serde(default)]
    pub next: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub app: Option<String>,
    /// A store of the app, such as `shop` for its database or `redis/shop`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Whether it reports a present failure instead of advice. Every problem does.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub failing: bool,
}

impl Finding {
    pub fn new(severity: Severity, check: &str, message: String, next: &str) -> Self {
        let (check, next) = (check.to_owned(), next.to_owned());
        let (output, app, store, node) = (None, None, None, None);
        Self { severity, check, message, output, next, app, store, node, failing: false }
    }

    /// Appends text that an app has produced to the message, unless it is empty.
    #[must_use]
    pub fn quoting(self, separator: &str, output: &str) -> Self {
        if output.is_empty() {
            return self;
        }
        let message = format!("{}{separator}{output}", self.message);
        Self { message, output: Some(output.to_owned()), ..self }
    }

    /// Replaces the quoted output. A message that does not end with it is dropped too.
    pub fn replace_output(&mut self, new: String) {
        let own = self.output.as_ref().and_then(|it| self.message.strip_suffix(it));
        self.message = format!("{}{new}", own.unwrap_or_default());
        self.output = Some(new);
    }

    #[must_use]
    pub fn of_app(self, app: &str) -> Self {
        Self { app: Some(app.to_owned()), ..self }
    }

    /// Names the store, and the app that owns it.
    #[must_use]
    pub fn of_store(self, store: &str) -> Self {
        let store = without_shard(store);
        Self { store: Some(store.to_owned()), ..self.of_app(store_owner(store)) }
    }

    #[must_use]
    pub fn on_node(self, node: &str) -> Self {
        Self { node: Some(node.to_owned()), ..self }
    }

    /// Marks a warning as a present failure, which does not change the exit code of `ctl doctor`.
    #[must_use]
    pub fn failing_if(self, failing: bool) -> Self {
        Self { failing, ..self }
    }
}

/// The app in the name of a store, such as `redis/shop`, or `shop#1` for a shard on PostgreSQL.
pub fn store_owner(store: &str) -> &str {
    app_of_database(without_shard(store.rsplit_once('/').map_or(store, |(_, name)| name)))
}

/// The app of a further database, whose name is `APP_NAME`. Other names have no underscore.
pub fn app_of_database(name: &str) -> &str {
    name.split_once('_').map_or(name, |(app, _)| app)
}

fn without_shard(store: &str) -> &str {
    store.split_once('#').map_or(store, |(name, _)| name)
}
