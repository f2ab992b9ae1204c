//! `[env]`: plain variables, and variables that take their value from another one.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use toml::{Spanned, Value};

use super::{ManifestError, Reader};

/// Maximum number of variables in `[env]`.
pub const MAX_VARIABLES: usize = 256;
/// Maximum length of a variable's value, in bytes.
pub const MAX_VARIABLE_BYTES: usize = 16 * 1024;
const MAX_NAME_BYTES: usize = 128;

/// `NAME = { from = "DATABASE_URL", part = "host" }`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EnvRef {
    /// Empty with a template.
    #[serde(default)]
    pub from: String,
    /// A string in which `${NAME}` and `${NAME.part}` are replaced. `$$` is a dollar sign.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub template: Option<String>,
    /// `None` for the whole value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub part: Option<UrlPart>,
    /// Replaces the scheme of the URL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scheme: Option<String>,
}

/// A part of `scheme://user:password@host:port/name?query`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum UrlPart {
    Scheme,
    User,
    Password,
    Host,
    Port,
    /// `host:port`.
    Address,
    /// The path without its leading slash: the database, or the virtual host.
    #[serde(alias = "database", alias = "path")]
    Name,
}

/// Why an [`EnvRef`] has no value. It never quotes the source, which may be a secret.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ResolveError {
    #[error("{0} is not set; add the section that provides it, or set it with `ctl env set`")]
    Unset(String),
    #[error("{0} is not a URL, so it has no parts")]
    NotUrl(String),
    #[error("expected ${{NAME}}, ${{NAME.part}} or $$ in a template of at most 16 KiB")]
    Template,
}

impl EnvRef {
    /// The value, given all other variables. A part that the URL lacks is empty.
    ///
    /// # Errors
    /// When the source is not set, or a part is requested of a value that is no URL.
    pub fn resolve(&self, variables: &BTreeMap<String, String>) -> Result<String, ResolveError> {
        if let Some(template) = &self.template {
            return expand(template, |reference| reference.resolve(variables));
        }
        let value = variables.get(&self.from);
        let value = value.ok_or_else(|| ResolveError::Unset(self.from.clone()))?;
        if let Some(scheme) = &self.scheme {
            let url = value.split_once("://").map(|(_, rest)| format!("{scheme}://{rest}"));
            return url.ok_or_else(|| ResolveError::NotUrl(self.from.clone()));
        }
        let Some(part) = self.part else { return Ok(value.clone()) };
        part.of(value).ok_or_else(|| ResolveError::NotUrl(self.from.clone()))
    }

    /// The variables that its value is derived from.
    pub fn sources(&self) -> Vec<String> {
        let Some(template) = &self.template else { return vec![self.from.clone()] };
        let mut sources = Vec::new();
        // An invalid template is refused when the manifest is parsed.
        let _ = expand(template, |reference| {
            sources.push(reference.from);
            Ok(String::new())
        });
        sources
    }
}

fn expand(
    mut template: &str,
    mut resolve: impl FnMut(EnvRef) -> Result<String, ResolveError>,
) -> Result<String, ResolveError> {
    let mut value = String::new();
    while let Some((before, after)) = template.split_once('$')
        && value.len() <= MAX_VARIABLE_BYTES
    {
        value += before;
        if let Some(rest) = after.strip_prefix('$') {
            value.push('$');
            template = rest;
            continue;
        }
        let braced = after.strip_prefix('{').and_then(|it| it.split_once('}'));
        let (name, rest) = braced.ok_or(ResolveError::Template)?;
        let (from, part) = name.split_once('.').map_or((name, None), |it| (it.0, Some(it.1)));
        let part = part.map(|it| UrlPart::deserialize(Value::from(it))).transpose();
        let part = part.map_err(|_| ResolveError::Template)?;
        value += &resolve(EnvRef { from: from.to_owned(), template: None, part, scheme: None })?;
        template = rest;
    }
    value += template;
    (value.len() <= MAX_VARIABLE_BYTES).then_some(value).ok_or(ResolveError::Template)
}

impl UrlPart {
    pub fn of(self, url: &str) -> Option<String> {
        let (scheme, rest) = url.split_once("://")?;
        let rest = rest.split(['?', '#']).next()?;
        let (authority, name) = rest.split_once('/').unwrap_or((rest, ""));
        let (login, address) = authority.rsplit_once('@').unwrap_or(("", authority));
        let (user, password) = login.split_once(':').unwrap_or((login, ""));
        let with_port = address.rsplit_once(':').filter(|(_, port)| !port.contains(']'));
        let (host, port) = with_port.unwrap_or((address, ""));
        match self {
            UrlPart::Scheme => Some(scheme.to_owned()),
            UrlPart::User => percent_decode(user),
            UrlPart::Password => percent_decode(password),
            UrlPart::Host => Some(host.trim_matches(['[', ']']).to_owned()),
            UrlPart::Port => Some(port.to_owned()),
            UrlPart::Address => Some(address.to_owned()),
            UrlPart::Name if name.is_empty() && scheme == "redis" => Some("0".to_owned()),
            UrlPart::Name => percent_decode(name),
        }
    }
}

/// `None` if the result is not a valid value of a variable.
fn percent_decode(text: &str) -> Option<String> {
    let decoded = percent_encoding::percent_decode_str(text).decode_utf8().ok()?;
    (!decoded.contains('\0')).then(|| decoded.into_owned())
}

pub(super) type RawEnv = BTreeMap<Spanned<String>, Value>;
type Variables = (BTreeMap<String, String>, BTreeMap<String, EnvRef>);

pub(super) fn env(reader: Reader<'_>, raw: RawEnv) -> Result<Variables, ManifestError> {
    if raw.len() > MAX_VARIABLES {
        let message = format!("more than {MAX_VARIABLES} variables in [env]");
        return Err(ManifestError { line: None, message });
    }
    let (mut plain, mut references) = Variables::default();
    for (name, value) in &raw {
        reader.read(name, |name| {
            let text = match value {
                Value::String(text) => text.clone(),
                Value::Integer(number) => number.to_string(),
                Value::Boolean(flag) => flag.to_string(),
                Value::Table(_) => {
                    check_variable(name, "")?;
                    references.insert(name.clone(), reference(name, value, &raw)?);
                    return Ok(());
                }
                _ => return Err("expected a string, an integer or a boolean".to_owned()),
            };
            check_variable(name, &text)?;
            plain.insert(name.clone(), text);
            Ok(())
        })?;
    }
    Ok((plain, references))
}

fn reference(name: &str, table: &Value, all: &RawEnv) -> Result<EnvRef, String> {
    let reference = EnvRef::deserialize(table.clone()).map_err(|it| it.message().to_owned())?;
    if let Some(template) = &reference.template {
        if table.as_table().is_some_and(|keys| keys.len() > 1) {
            return Err("`template` cannot be combined with other keys".to_owned());
        }
        check_variable(name, template)?;
        let mut sources = Vec::new();
        let expanded = expand(template, |source| {
            sources.push(source.from);
            Ok(String::new())
        });
        expanded.map_err(|error| error.to_string())?;
        sources.iter().try_for_each(|source| check_source(source, all))?;
        return Ok(reference);
    }
    if let Some(scheme) = &reference.scheme {
        check_scheme(scheme)?;
        if reference.part.is_some() {
            return Err("`scheme` applies to the whole URL; remove it or `part`".to_owned());
        }
    }
    check_source(&reference.from, all)?;
    Ok(reference)
}

fn check_source(name: &str, all: &RawEnv) -> Result<(), String> {
    check_variable_name(name)?;
    let rewrites_itself = |source: &Value| {
        let text = |key: &str| source.get(key).and_then(Value::as_str).unwrap_or_default();
        text("from") == name && source.get("scheme").is_some()
            || ['.', '}'].iter().any(|end| text("template").contains(&format!("${{{name}{end}")))
    };
    if all.get(name).is_some_and(|it| it.is_table() && !rewrites_itself(it)) {
        return Err(format!("{name} also uses `from` or `template`; name its source instead"));
    }
    Ok(())
}

/// RFC 3986, plus the underscore of SQLAlchemy's driver names.
fn check_scheme(scheme: &str) -> Result<(), String> {
    let allowed = |b: u8| b.is_ascii_alphanumeric() || b"+-._".contains(&b);
    let starts_well = scheme.starts_with(|first: char| first.is_ascii_alphabetic());
    if starts_well && scheme.len() <= MAX_NAME_BYTES && scheme.bytes().all(allowed) {
        return Ok(());
    }
    Err("expected a scheme such as \"postgresql+psycopg\", without \"://\"".to_owned())
}

pub(super) fn check_variable_name(name: &str) -> Result<(), String> {
    let letters = name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_');
    let first = name.bytes().next().is_some_and(|b| !b.is_ascii_digit());
    if letters && first && name.len() <= MAX_NAME_BYTES {
        return Ok(());
    }
    Err(format!(
        "a variable's name must have 1 to 128 letters, digits or '_' and cannot start with a \
         digit; got {:?}",
        name.chars().take(80).collect::<String>()
    ))
}

/// Checks that an app may set this variable to this value.
///
/// # Errors
/// A malformed name, a name that Rung sets, or a value that is too long or contains a NUL.
pub fn check_variable(name: &str, value: &str) -> Result<(), String> {
    check_variable_name(name)?;
    if ["PORT", "HOST"].contains(&name) || name.starts_with("RUNG_") {
        return Err(format!("{name} is set by Rung; choose another name"));
    }
    if value.len() > MAX_VARIABLE_BYTES {
        return Err(format!("the value of {name} is longer than {MAX_VARIABLE_BYTES} bytes"));
    }
    if value.contains('\0') {
        return Err(format!("the value of {name} contains a NUL byte"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::UrlPart::*;
    use super::*;
    use crate::parse_manifest;

    #[test]
    fn a_url_is_split_into_its_parts() {
        let parts = |url: &str| {
            [Scheme, User, Password, Host, Port, Address, Name].map(|part| part.of(url).unwrap())
        };
        assert_eq!(
            parts("postgres://shop:p%40ss@127.0.0.1:5432/shop?sslmode=disable"),
            ["postgres", "shop", "p@ss", "127.0.0.1", "5432", "127.0.0.1:5432", "shop"]
        );
        assert_eq!(parts("amqp://[::1]/%2F"), ["amqp", "", "", "::1", "", "[::1]", "/"]);
        for bad in ["localhost", "a://b:%00@c", "a://b:%ff@c"] {
            assert_eq!(Password.of(bad), None, "{bad}");
        }
    }

    #[test]
    fn a_reference_is_checked_when_it_is_read_and_when_it_is_resolved() {
        let read = |line: &str| {
            parse_manifest(&format!("name = 'a'\n[worker.w]\ncommand = 'x'\n[env]\n{line}"))
        };
        let manifest = read("H = { from = 'URL', part = 'host' }").unwrap();
        let resolve = |pairs: &[(&str, &str)]| {
            let pairs = pairs.iter().map(|(name, value)| (name.to_string(), value.to_string()));
            manifest.env_refs["H"].resolve(&pairs.collect())
        };
        assert_eq!(resolve(&[("URL", "a://b:1")]).as_deref(), Ok("b"));
        assert_eq!(resolve(&[("URL", "secret")]), Err(ResolveError::NotUrl("URL".into())));
        assert_eq!(UrlPart::Name.of("redis://b:1").as_deref(), Some("0"));
        assert_eq!(resolve(&[]), Err(ResolveError::Unset("URL".into())));
        let manifest = read("U = { template = 'x://${U.address}/$$1' }").unwrap();
        let value = manifest.env_refs["U"].resolve(&[("U".into(), "a://b:1/0".into())].into());
        assert_eq!(value.as_deref(), Ok("x://b:1/$1"));
        for (line, cause) in [
            ("H = { template = '${URL.hots}' }", "in a template"),
            ("H = { template = '${G}' }\nG = { from = 'URL' }", "also uses `from`"),
            ("H = { from = 'URL', part = 'hots' }", "unknown variant `hots`"),
            ("H = { form = 'URL' }", "unknown field `form`"),
            ("H = { from = 'H' }", "also uses `from`"),
            ("H = { from = 'URL', scheme = 'a://' }", "expected a scheme"),
            ("H = { from = 'URL', scheme = '' }", "expected a scheme"),
            ("H = { from = 'URL', scheme = 'a', part = 'host' }", "the whole URL"),
            ("H = { from = 'G' }\nG = { from = 'URL', scheme = 'a' }", "also uses `from`"),
            ("H = { from = '$URL' }", "a variable's name"),
            ("PORT = { from = 'URL' }", "is set by Rung"),
        ] {
            let error = read(line).unwrap_err();
            assert!(error.line == Some(5) && error.message.contains(cause), "{line}: {error}");
        }
    }
}
