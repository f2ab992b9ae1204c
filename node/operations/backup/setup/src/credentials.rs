//! Files with S3 access keys.

use std::collections::BTreeMap;

use rung_api::BackupSecrets;

use crate::{RecoveryKey, RepositoryError, Result};

/// S3 access keys. Not `Debug`, because it holds secrets.
#[derive(Default)]
pub struct Credentials {
    pub access_key_id: String,
    pub secret_access_key: String,
    pub session_token: Option<String>,
}

impl Credentials {
    pub fn with_key(self, key: &RecoveryKey) -> BackupSecrets {
        let Self { access_key_id, secret_access_key, session_token } = self;
        BackupSecrets { key: key.expose(), access_key_id, secret_access_key, session_token }
    }
}

#[derive(Default)]
struct Profile<'a> {
    id: Option<&'a str>,
    secret: Option<&'a str>,
    token: Option<&'a str>,
}

impl<'a> Profile<'a> {
    fn set(&mut self, name: &str, value: &'a str) -> Result<()> {
        let letters = name.chars().filter(char::is_ascii_alphabetic);
        let name = letters.collect::<String>().to_ascii_lowercase();
        let slot = match name.rsplit("aws").next().unwrap_or_default() {
            "accesskeyid" | "accesskey" => &mut self.id,
            "secretaccesskey" | "secretkey" => &mut self.secret,
            "sessiontoken" => &mut self.token,
            _ => return Ok(()),
        };
        match unquote(value) {
            // A brace opens a JSON object.
            "" | "{" => Ok(()),
            value if slot.replace(value).is_none_or(|earlier| earlier == value) => Ok(()),
            _ => Err(invalid("it contains more than one pair of keys")),
        }
    }
}

/// Reads the keys and an optional session token from an AWS credentials file, `NAME=value` lines,
/// or the CSV file of the AWS console. Of several profiles, `default` is used.
pub fn parse_credentials(file: &[u8]) -> Result<Credentials> {
    let text = rung_bundle::text::decode(file).map_err(|error| invalid(&error.to_string()))?;
    let mut profiles = read_profiles(&text)?;
    profiles.retain(|_, profile| profile.id.is_some() || profile.secret.is_some());
    let profile = match profiles.remove("default") {
        Some(profile) => profile,
        None if profiles.len() > 1 => {
            return Err(invalid("it has several profiles and no [default]"));
        }
        None => profiles.into_values().next().unwrap_or_default(),
    };
    let check = |value: Option<&str>, what: &str| match value {
        Some(value) if value.chars().all(|c| c.is_ascii_graphic()) => Ok(value.to_owned()),
        Some(_) => Err(invalid(&format!("the {what} contains spaces or non-ASCII characters"))),
        None => Err(invalid(&format!("it has no {what}"))),
    };
    Ok(Credentials {
        access_key_id: check(profile.id, "access key id")?,
        secret_access_key: check(profile.secret, "secret access key")?,
        session_token: profile.token.map(|it| check(Some(it), "session token")).transpose()?,
    })
}

fn read_profiles(text: &str) -> Result<BTreeMap<&str, Profile<'_>>> {
    let lines = text.lines().map(str::trim);
    let lines: Vec<_> = lines.filter(|it| !it.is_empty() && !it.starts_with(['#', ';'])).collect();
    let (mut profiles, mut section) = (BTreeMap::<_, Profile<'_>>::new(), "default");
    // A spreadsheet may put a title or a `sep=` line above the header.
    let is_header =
        |line: &&str| !line.contains(['=', ':']) && line.to_lowercase().contains("secret");
    if let Some([header, rows @ ..]) = lines.iter().position(is_header).map(|at| &lines[at..])
        && let Some(separator) = header.chars().find(|c| matches!(c, ',' | ';' | '\t'))
    {
        let cells = rows.iter().flat_map(|row| header.split(separator).zip(row.split(separator)));
        for (name, value) in cells {
            profiles.entry(section).or_default().set(name, value)?;
        }
        return Ok(profiles);
    }
    for line in lines {
        if let Some((name, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            section = name.trim();
        } else if let Some((name, value)) = split_assignment(line) {
            profiles.entry(section).or_default().set(name, value)?;
        }
    }
    Ok(profiles)
}

fn split_assignment(line: &str) -> Option<(&str, &str)> {
    // PowerShell writes `$Env:NAME=value`.
    if line.starts_with('$') { line.split_once('=') } else { line.split_once(['=', ':']) }
}

/// Removes quotes and a trailing comment.
fn unquote(value: &str) -> &str {
    let value = value.trim();
    let quoted = |quote| Some(value.strip_prefix(quote)?.split_once(quote)?.0);
    let bare = || value.split(" #").next().unwrap_or_default().trim_end();
    quoted('"').or_else(|| quoted('\'')).unwrap_or_else(bare)
}

fn invalid(why: &str) -> RepositoryError {
    RepositoryError::InvalidCredentials { why: why.to_owned() }
}
