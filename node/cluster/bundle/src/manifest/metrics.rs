//! `[metrics]`: what an app counts with queries of its database.

use std::collections::BTreeMap;

use toml::Spanned;

use super::{ManifestError, line_of};

/// Most metrics of one app.
pub const MAX_METRICS: usize = 50;
const MAX_QUERY_BYTES: usize = 4096;
const MAX_NAME_BYTES: usize = 63;

/// Queries as they are written, by the names of the metrics.
pub(super) type RawMetrics = BTreeMap<Spanned<String>, Spanned<String>>;

pub(super) fn metrics(
    text: &str,
    raw: RawMetrics,
    has_database: bool,
) -> Result<BTreeMap<String, String>, ManifestError> {
    let at =
        |start: usize, message: String| ManifestError { line: Some(line_of(text, start)), message };
    if let Some((name, _)) = raw.iter().next().filter(|_| !has_database) {
        let message = "metrics are queries of the app's database; add the section [db]";
        return Err(at(name.span().start, message.to_owned()));
    }
    if raw.len() > MAX_METRICS {
        let message = format!("more than {MAX_METRICS} metrics");
        return Err(ManifestError { line: None, message });
    }
    raw.into_iter()
        .map(|(name, query)| {
            check_name(name.get_ref()).map_err(|why| at(name.span().start, why))?;
            check_query(query.get_ref()).map_err(|why| at(query.span().start, why))?;
            Ok((name.into_inner(), query.into_inner()))
        })
        .collect()
}

/// A name that is also one for Prometheus.
fn check_name(name: &str) -> Result<(), String> {
    let allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_';
    let is_name = (1..=MAX_NAME_BYTES).contains(&name.len())
        && name.bytes().all(allowed)
        && !name.starts_with(|first: char| first.is_ascii_digit());
    if is_name {
        return Ok(());
    }
    let shown: String = name.chars().take(80).collect();
    Err(format!(
        "a metric's name must consist of a-z, 0-9 and '_' and cannot start with a digit; got \
         {shown:?}"
    ))
}

pub(super) fn check_query(query: &str) -> Result<(), String> {
    if query.trim().is_empty() {
        return Err("the query is empty".to_owned());
    }
    if query.len() > MAX_QUERY_BYTES {
        return Err(format!(
            "a query can have at most {MAX_QUERY_BYTES} bytes; put a longer one in a view"
        ));
    }
    match query.contains('\0') {
        true => Err("the query contains a NUL byte".to_owned()),
        false => Ok(()),
    }
}
