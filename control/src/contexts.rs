//! The saved logins, in `~/.config/rung/contexts.toml`.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use rung_proto::{Code, Failure};
use serde::{Deserialize, Serialize};

use crate::client::{Endpoint, parse_token};
use crate::files::read_text;

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Contexts {
    pub current: Option<String>,
    pub contexts: BTreeMap<String, Context>,
}

#[derive(Serialize, Deserialize)]
pub struct Context {
    pub url: String,
    pub token: String,
}

/// The file's path. There is none without a home directory.
pub fn path() -> Option<PathBuf> {
    let directory = |name| std::env::var_os(name).map(PathBuf::from).filter(|it| it.is_absolute());
    let config = directory("XDG_CONFIG_HOME").or_else(|| Some(directory("HOME")?.join(".config")));
    Some(config?.join("rung/contexts.toml"))
}

impl Contexts {
    /// A missing file has no contexts.
    pub fn load(path: &Path) -> Result<Self, Failure> {
        if !path.exists() {
            return Ok(Self::default());
        }
        // The full error would quote a line, which may hold a token.
        toml::from_str(&read_text(path)?).map_err(|error: toml::de::Error| {
            Failure::new(Code::Config, format!("{} is malformed", path.display()))
                .because(error.message())
                .next("correct it, or delete it and run `ctl login` again")
        })
    }

    pub fn save(&self, path: &Path) -> Result<(), Failure> {
        let failed =
            |error| Failure::new(Code::Internal, "cannot encode the logins").because(error);
        write_private(path, &toml::to_string(self).map_err(failed)?)
    }

    pub fn endpoint(&self, name: &str) -> Result<Endpoint, Failure> {
        let context = self.contexts.get(name).ok_or_else(|| missing(name))?;
        Endpoint::new(&context.url, parse_token(&context.token)?)
    }
}

/// Replaces a file atomically. Only its owner can read it.
pub fn write_private(path: &Path, text: &str) -> Result<(), Failure> {
    let write = || {
        // A dotfile manager may have linked it.
        let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
        let directory = path.parent().unwrap_or(Path::new("."));
        DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        let mut file = tempfile::NamedTempFile::new_in(directory)?;
        file.write_all(text.as_bytes())?;
        file.as_file().sync_all()?;
        file.persist(&path).map(drop).map_err(io::Error::from)
    };
    write().map_err(|error| {
        Failure::new(Code::DiskFailed, format!("{} cannot be written", path.display()))
            .because(error)
    })
}

pub fn missing(name: &str) -> Failure {
    Failure::new(Code::NotFound, format!("there is no context {name}"))
        .next("`ctl context ls` lists them, and `ctl login URL` adds one")
}
