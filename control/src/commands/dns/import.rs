//! `ctl dns import`: shows what a zone file changes, and guards against losing records.

use rung_api::{Change, DnsChange, DnsDiff, DnsRead, DnsRecord, DnsText};
use rung_proto::{Code, Failure};

use super::ask;
use crate::args::DnsImport;
use crate::client::Client;
use crate::files::read_text;
use crate::mutation;
use crate::output::{Exit, Screen, Trouble};
use crate::render::text::clean;

pub async fn run(screen: &Screen, client: &Client, args: DnsImport) -> Result<Exit, Trouble> {
    let DnsImport { file, domain, yes, accept_data_loss, options } = args;
    let text = DnsText::File { text: read_text(&file)?, domain };
    let (read, diff) = compare(client, &text).await?;
    for (label, notes) in [("left out", &read.left_out), ("warning", &read.warnings)] {
        for note in notes {
            screen.note(&format!("{label}: {}", clean(note)));
        }
    }
    let lines = diff_lines(&diff);
    let is_refused = diff.wipes && !accept_data_loss;
    // A dry run lists the same lines as the steps of its plan.
    if !options.dry_run || is_refused {
        lines.iter().for_each(|line| screen.note(line));
    }
    if is_refused {
        return Err(wipe_refused(&read.domain, diff.removed.len()).into());
    }
    let is_confirmed = yes || accept_data_loss || options.dry_run || options.if_index.is_some();
    if !is_confirmed && removes_much(&diff) {
        confirm(screen, &read.domain, diff.removed.len())?;
        if compare(client, &text).await?.1 != diff {
            let failure = Failure::new(Code::IndexChanged, "the records were changed concurrently");
            return Err(failure.next("nothing was imported; run the command again").into());
        }
    }
    let change = Change::Dns { domain: read.domain, change: DnsChange::Import(read.records) };
    mutation::run_single_write(screen, client, change, &options, lines).await
}

async fn compare(client: &Client, text: &DnsText) -> Result<(DnsRead, DnsDiff), Failure> {
    let mut read = ask(client, text).await?;
    let diff = read.diff.take().ok_or_else(|| {
        Failure::new(Code::Precondition, "the node did not compare the file with the zone")
            .because("it runs a version that this ctl does not support")
            .next("use the ctl of the node's version; nothing was imported")
    })?;
    Ok((read, diff))
}

fn diff_lines(diff: &DnsDiff) -> Vec<String> {
    let show = |it: &DnsRecord| clean(&format!("{} {} {} {}", it.name, it.ttl, it.kind, it.data));
    let added = diff.added.iter().map(|record| format!("add    {}", show(record)));
    let changed = (diff.changed.iter())
        .map(|(old, new)| format!("change {} (was {} {})", show(new), old.ttl, clean(&old.data)));
    let removed = diff.removed.iter().map(|record| format!("remove {}", show(record)));
    added.chain(changed).chain(removed).collect()
}

/// Whether the import removes an MX record, or more than half of the records.
fn removes_much(diff: &DnsDiff) -> bool {
    diff.removed.iter().any(|record| record.kind == "MX")
        || diff.removed.len() > diff.unchanged + diff.changed.len()
}

fn confirm(screen: &Screen, domain: &str, removed: usize) -> Result<(), Failure> {
    if !screen.can_prompt() {
        let what = format!("the import would remove {removed} of the records of {domain}");
        return Err(Failure::new(Code::DataLoss, what)
            .because("they include an MX record, or are most of the zone")
            .next("add them to the file, or confirm their removal with --yes"));
    }
    if screen.confirm(&format!("Import the file and remove {removed} of the records of {domain}?"))
    {
        return Ok(());
    }
    Err(Failure::new(Code::Precondition, "the import was cancelled").next("nothing was changed"))
}

fn wipe_refused(domain: &str, count: usize) -> Failure {
    Failure::new(Code::DataLoss, format!("the import would remove every record of {domain}"))
        .because(format!("an import replaces the whole zone, and the file keeps 0 of {count}"))
        .next("to add records, use `ctl dns set`; to remove them all, add --accept-data-loss")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(kind: &str, data: &str) -> DnsRecord {
        DnsRecord { name: "@".to_owned(), kind: kind.to_owned(), ttl: 60, data: data.to_owned() }
    }

    #[test]
    fn the_diff_lists_each_record_and_large_removals_need_confirmation() {
        let mut diff = DnsDiff {
            added: vec![record("AAAA", "::1")],
            changed: vec![(record("A", "192.0.2.1"), record("A", "192.0.2.2"))],
            removed: vec![record("TXT", "\"x\"")],
            ..DnsDiff::default()
        };
        let expected = [
            "add    @ 60 AAAA ::1",
            "change @ 60 A 192.0.2.2 (was 60 192.0.2.1)",
            "remove @ 60 TXT \"x\"",
        ];
        assert_eq!(diff_lines(&diff), expected);
        assert!(!removes_much(&diff));
        diff.removed = vec![record("MX", "10 mail.test.")];
        assert!(removes_much(&diff));
        diff.removed = vec![record("TXT", "\"x\""), record("TXT", "\"y\"")];
        assert!(removes_much(&diff));
    }
}
