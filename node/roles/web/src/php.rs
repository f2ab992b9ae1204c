//! Turns the exec helper into the server of a PHP app.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use rustix::thread::{CapabilitySet, CapabilitySets, set_capabilities};

/// Serves until SIGTERM, in this process.
pub(crate) fn serve(
    document_root: &str,
    shared: &[PathBuf],
    env: &BTreeMap<String, String>,
) -> Result<(), rung_php::Error> {
    // Other programs lose these at exec: those of a user namespace, or of a node that is not root.
    let none = CapabilitySet::empty();
    set_capabilities(None, CapabilitySets { effective: none, permitted: none, inheritable: none })
        .map_err(|error| rung_php::Error::Io {
            action: "drop capabilities",
            source: error.into(),
        })?;
    rung_php::serve(Path::new(document_root), shared, env)
}
