//! Chooses the node that a command is sent to.
//!
//! Options come first, then environment variables, then defaults. Two settings of the same rank
//! are an error, since a guess could send a change to the wrong cluster.

use std::path::{Path, PathBuf};

use rung_api::OperatorToken;
use rung_proto::{Code, Failure};

use crate::client::{Client, Endpoint, parse_token};
use crate::contexts::{self, Contexts};

/// The data directory of the first node of a local cluster.
const DEFAULT_DATA: &str = ".rung/n1";
/// The data directory of the Debian package.
const PACKAGED_DATA: &str = "/var/lib/rung/data";

/// Everything that selects a node.
#[derive(Clone, Default)]
pub struct Selection {
    data_option: Option<PathBuf>,
    context_option: Option<String>,
    data_variable: Option<PathBuf>,
    url: Option<String>,
    token: Option<String>,
    ca_hash: Option<String>,
    default_data: Option<PathBuf>,
    packaged_data: Option<PathBuf>,
    contexts_file: Option<PathBuf>,
}

impl Selection {
    /// The arguments are the values of `--data` and `--context` on the command line.
    pub fn new(data: Option<PathBuf>, context: Option<String>) -> Self {
        let data_variable = std::env::var_os("RUNG_DATA").map(PathBuf::from);
        // An empty value still counts: CI systems expand a missing secret to one.
        let variable = |name| std::env::var_os(name).map(|it| it.to_string_lossy().into_owned());
        Self {
            data_option: data,
            context_option: context,
            data_variable,
            url: variable("RUNG_URL"),
            token: variable("RUNG_TOKEN"),
            ca_hash: variable("RUNG_CA").filter(|hash| !hash.is_empty()),
            default_data: Path::new(DEFAULT_DATA).is_dir().then(|| DEFAULT_DATA.into()),
            packaged_data: Path::new(PACKAGED_DATA).is_dir().then(|| PACKAGED_DATA.into()),
            contexts_file: contexts::path(),
        }
    }

    #[cfg(test)]
    pub fn remote(url: String, token: &OperatorToken) -> Self {
        Self { url: Some(url), token: Some(token.to_string()), ..Self::default() }
    }

    /// # Errors
    /// [`Code::Usage`] when no node is selected, or more than one.
    pub fn client(&self) -> Result<Client, Failure> {
        match (&self.data_option, &self.context_option) {
            (Some(_), Some(_)) => return Err(ambiguous("--data and --context are both given")),
            (Some(data), None) => return Ok(Client::local(data.clone())),
            (None, Some(name)) => return self.contexts()?.endpoint(name).map(Client::remote),
            (None, None) => {}
        }
        match (&self.data_variable, &self.url, &self.token) {
            (Some(_), Some(_), _) => Err(ambiguous("RUNG_DATA and RUNG_URL are both set")),
            (Some(data), None, _) => Ok(Client::local(data.clone())),
            (None, Some(url), Some(token)) => {
                Endpoint::new(url, self.parse_token(token)?).map(Client::remote)
            }
            (None, Some(_), None) => Err(incomplete("RUNG_URL", "RUNG_TOKEN")),
            (None, None, Some(_)) => Err(incomplete("RUNG_TOKEN", "RUNG_URL")),
            (None, None, None) => self.default_client(),
        }
    }

    fn default_client(&self) -> Result<Client, Failure> {
        let contexts = self.contexts()?;
        match (&self.default_data, &contexts.current) {
            (Some(_), Some(name)) => Err(ambiguous(&format!(
                "./{DEFAULT_DATA} exists, and the current context is {name}"
            ))),
            (Some(data), None) => Ok(Client::local(data.clone())),
            (None, Some(name)) => contexts.endpoint(name).map(Client::remote),
            (None, None) => self.packaged_data.clone().map(Client::local).ok_or_else(|| {
                Failure::new(Code::Usage, "no node is selected")
                    .because(format!(
                        "there is no --data, no RUNG_DATA, no ./{DEFAULT_DATA} and no {PACKAGED_DATA}"
                    ))
                    .next("specify a data directory with `ctl --data DIR`, or run `ctl login`")
            }),
        }
    }

    fn contexts(&self) -> Result<Contexts, Failure> {
        self.contexts_file.as_deref().map_or_else(|| Ok(Contexts::default()), Contexts::load)
    }

    /// The value of `RUNG_TOKEN`.
    pub fn token(&self) -> Option<&str> {
        self.token.as_deref()
    }

    /// Parses a token. `RUNG_CA` replaces the CA that it pins.
    pub fn parse_token(&self, text: &str) -> Result<OperatorToken, Failure> {
        let mut token = parse_token(text)?;
        if let Some(hash) = &self.ca_hash {
            token.ca_hash = hash.trim().parse().map_err(|_| {
                Failure::new(Code::Usage, "RUNG_CA is not a hash of 64 hexadecimal digits")
                    .next("copy it from `ctl operator ls` on a node")
            })?;
        }
        Ok(token)
    }
}

fn ambiguous(why: &str) -> Failure {
    Failure::new(Code::Usage, "more than one node is selected")
        .because(why)
        .next("choose one with either --data DIR or --context NAME")
}

fn incomplete(set: &str, missing: &str) -> Failure {
    Failure::new(Code::Usage, format!("{set} is set, but {missing} is not"))
        .next(format!("set {missing} too, or unset {set}"))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use rung_proto::Digest;

    use super::*;
    use crate::contexts::Context;

    #[test]
    fn options_precede_variables_and_defaults_and_a_tie_is_refused() {
        let home = tempfile::tempdir().unwrap();
        let (file, token) =
            (home.path().join("rung/c.toml"), OperatorToken::random(Digest([1; 32])));
        let context = Context { url: "https://saved".to_owned(), token: token.to_string() };
        let contexts = [("prod".to_owned(), context)].into();
        Contexts { current: Some("prod".to_owned()), contexts }.save(&file).unwrap();
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        let select = |words: &str| {
            let has = |word| words.split(' ').any(|it| it == word);
            let selection = Selection {
                data_option: has("--data").then(|| "option".into()),
                context_option: has("--context").then(|| "prod".to_owned()),
                data_variable: has("DATA").then(|| "variable".into()),
                url: has("URL").then(|| "n1:9".to_owned()),
                token: has("TOKEN").then(|| format!("{token}\r\n")),
                ca_hash: None,
                default_data: has("default").then(|| "default".into()),
                packaged_data: has("packaged").then(|| "packaged".into()),
                contexts_file: has("saved").then(|| file.clone()),
            };
            selection.client().map_or_else(|failure| failure.code.name(), |it| it.to_string())
        };
        for (words, expected) in [
            ("--data DATA URL TOKEN saved", "option"),
            ("--context DATA URL TOKEN default saved", "https://saved:7443"),
            ("URL TOKEN default saved", "https://n1:9"),
            ("DATA default saved", "variable"),
            ("saved", "https://saved:7443"),
            ("default", "default"),
            ("packaged", "packaged"),
            ("default packaged", "default"),
            ("saved packaged", "https://saved:7443"),
            ("--context", "not-found"),
            ("--data --context saved", "usage"),
            ("DATA URL TOKEN", "usage"),
            ("default saved", "usage"),
            ("URL saved", "usage"),
            ("TOKEN saved", "usage"),
            ("", "usage"),
        ] {
            assert_eq!(select(words), expected, "{words}");
        }
    }
}
