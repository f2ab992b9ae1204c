//! Certificates of apps' domains.

use rung_api::{CertificateSource, Certificates};

use super::table::{Cell, Table, Tone};
use super::time;

/// A row for each domain.
pub fn domains(all: &Certificates, now_ms: u64) -> Table {
    let mut table = Table::new(&["DOMAIN", "FROM", "ENDS", "PROBLEM"]);
    for one in &all.domains {
        let source: Cell = match one.source {
            CertificateSource::Automatic => "authority".into(),
            CertificateSource::Added => "ctl cert add".into(),
            CertificateSource::File => "tls/ of this node".into(),
            CertificateSource::SelfSigned => Cell::toned("self-signed", Tone::Soft),
        };
        let ends = one.until_ms.map_or_else(|| "-".to_owned(), |it| time::until(it, now_ms));
        let problem = match (&one.problem, one.next_ms) {
            (None, _) => String::new(),
            (Some(why), Some(next)) if next > now_ms => {
                format!("{why}; retrying in {}", time::until(next, now_ms))
            }
            (Some(why), _) => why.clone(),
        };
        table.row(vec![one.domain.as_str().into(), source, ends.into(), problem.into()]);
    }
    table
}

/// The table, and who is asked for certificates.
pub fn list(all: &Certificates, table: &str) -> String {
    match &all.authority {
        Some(authority) => format!("{table}\nCertificates are issued by {}\n", authority.directory),
        None => {
            format!(
                "{table}\nAutomatic certificates are disabled; enable them with `ctl cert auto`\n"
            )
        }
    }
}
