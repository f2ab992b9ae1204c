//! Plans for what the world sees of apps: records of domains, and what edges keep.

use rung_api::{DnsChange, Purge};
use rung_proto::{Code, Failure};

use super::{Planned, STEP_MS, find_app};
use crate::apply::domains;
use crate::state::command::Command;
use crate::state::formats::{WITHDRAWAL_FORMAT, not_yet};
use crate::state::operation::{NewOperation, StepRecord, Work};
use crate::state::{State, words};

/// How many files the result of a purge lists.
const MAX_LISTED: usize = 5;

/// A static file that an app's current release lacks, and that other releases still serve.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RetainedFile {
    pub app: String,
    /// Relative to `[static] dir`.
    pub name: String,
    /// Without the scheme.
    pub url: String,
    pub releases: Vec<u32>,
}

/// Only a purge of one URL withdraws `retained` files. Others are routine, and open pages still
/// need the files of their releases.
pub(super) fn purge(
    purge: &Purge,
    retained: &[RetainedFile],
    state: &State,
) -> Result<Planned, Failure> {
    purge.check().map_err(|why| Failure::new(Code::Usage, why))?;
    if let Purge::App(app) = purge {
        find_app(app, state)?;
    }
    let mut initial = vec![Command::Purge(purge.clone())];
    let mut result = format!("every reachable edge has purged {purge}");
    let mut urls =
        Vec::from_iter(retained.iter().take(MAX_LISTED).map(|it| it.url.as_str())).join(", ");
    urls.extend(
        (retained.len() > MAX_LISTED).then(|| format!(" and {} more", retained.len() - MAX_LISTED)),
    );
    let is_one_url = matches!(purge, Purge::Url { path, .. } if !path.ends_with('*'));
    result += &match retained {
        [] => String::new(),
        _ if !is_one_url => format!(
            "; earlier releases still serve deleted files to open pages: {urls}; to withdraw one, \
             run `ctl cdn purge URL`"
        ),
        _ if state.format < WITHDRAWAL_FORMAT => {
            return Err(not_yet(&format!("withdrawing {urls} from earlier releases"), &[]));
        }
        _ => {
            initial.extend(retained.iter().cloned().map(
                |RetainedFile { app, name, releases, .. }| Command::WithdrawFile {
                    app,
                    name,
                    releases,
                },
            ));
            format!("; earlier releases no longer serve {urls}")
        }
    };
    let step =
        StepRecord::new("wait until every edge has applied the purge", Work::Purged, STEP_MS);
    Ok(Some(NewOperation {
        kind: "purge".to_owned(),
        summary: format!("purge {purge}"),
        result,
        // Purges do not get into each other's way.
        subjects: Vec::new(),
        initial,
        steps: vec![step],
        compensation: Vec::new(),
    }))
}

pub(super) fn records(domain: &str, change: &DnsChange, state: &State) -> Result<Planned, Failure> {
    let before = state.domains.get(domain).cloned().unwrap_or_default();
    let after = domains::changed(before.clone(), change);
    domains::check(domain, &after)?;
    if after == before {
        return Ok(None);
    }
    let new = after.iter().filter(|record| !before.contains(record)).count();
    let gone = before.iter().filter(|record| !after.contains(record)).count();
    Ok(Some(NewOperation {
        kind: "dns".to_owned(),
        summary: format!(
            "add {} to {domain} and remove {gone}",
            words::count(new as u64, "record")
        ),
        result: format!("the records of {domain} were updated: {new} added, {gone} removed"),
        subjects: vec![format!("domain/{domain}")],
        initial: vec![Command::Dns { domain: domain.to_owned(), change: change.clone() }],
        steps: Vec::new(),
        compensation: Vec::new(),
    }))
}

#[cfg(test)]
mod tests {
    use rung_api::{Change, DnsRecord, OperationState};
    use rung_proto::NodeId;

    use super::*;
    use crate::apply::Machine;
    use crate::plans::{Prepared, plan};
    use crate::queries::view::View;
    use crate::reconcile::operation::advance;
    use crate::samples::{Applies, cluster, kill, view};

    fn begin(machine: &mut Machine, seen: &View, change: &Change) -> Result<(), Failure> {
        match plan(change, Prepared::default(), &machine.state, seen)? {
            Some(new) => machine.run(Command::StartOperation(Box::new(new))).map(drop),
            None => Ok(()),
        }
    }

    #[test]
    fn a_purge_ends_when_every_edge_that_is_up_has_done_it() {
        let mut machine = cluster(&["east", "west", "east"]);
        let purge = Change::Purge { purge: Purge::Tag("album-7".to_owned()) };
        // The commands of samples are of about this time.
        let mut seen = View { now_ms: 1_000_000, ..view(&machine.state) };
        begin(&mut machine, &seen, &purge).unwrap();
        let index = machine.state.purges.back().unwrap().index;
        let run = |machine: &mut Machine, seen: &View| {
            let operation = machine.state.operations.values().next_back().unwrap().clone();
            let Some(update) = advance(&operation, &machine.state, seen) else { return false };
            machine.done(Command::AdvanceOperation { id: operation.id, update: Box::new(update) });
            true
        };
        while run(&mut machine, &seen) {}
        let operation = |machine: &Machine| machine.state.operations.values().next_back().cloned();
        let waits = operation(&machine).unwrap();
        assert_eq!(waits.steps[0].note, "waiting for n1, n2, n3");
        for node in [1, 2] {
            seen.soft.get_mut(&NodeId(node)).unwrap().purged = index;
        }
        kill(&mut seen, 3);
        while run(&mut machine, &seen) {}
        assert_eq!(operation(&machine).unwrap().state, OperationState::Done);
        let nothing = Change::Purge { purge: Purge::App("nothing".to_owned()) };
        assert_eq!(begin(&mut machine, &seen, &nothing).unwrap_err().code, Code::NotFound);
    }

    #[test]
    fn only_a_purge_of_one_url_withdraws_a_deleted_file() {
        let mut state = cluster(&["east"]).state;
        let (app, name, url) = ("a".to_owned(), "x.pdf".to_owned(), "a.test/x.pdf".to_owned());
        let retained = [RetainedFile { app, name, url, releases: vec![1] }];
        let planned = |url: &str, state: &State| {
            purge(&Purge::url(url).unwrap(), &retained, state).map(Option::unwrap)
        };
        let (one, all) =
            (planned("a.test/x.pdf", &state).unwrap(), planned("a.test/*", &state).unwrap());
        assert!(matches!(one.initial[..], [Command::Purge(_), Command::WithdrawFile { .. }]));
        assert!(matches!(all.initial[..], [Command::Purge(_)]));
        assert!(all.result.contains("a.test/x.pdf; to withdraw one"), "{}", all.result);
        state.format = WITHDRAWAL_FORMAT - 1;
        assert_eq!(planned("a.test/x.pdf", &state).unwrap_err().code, Code::Precondition);
        assert!(planned("a.test/*", &state).is_ok());
    }

    #[test]
    fn records_replace_those_of_their_name_and_type_and_a_cname_stands_alone() {
        let mut machine = cluster(&["east"]);
        let seen = view(&machine.state);
        let record = |name: &str, kind: &str, data: &str| DnsRecord {
            name: name.to_owned(),
            kind: kind.to_owned(),
            ttl: 60,
            data: data.to_owned(),
        };
        let mut change = |change: DnsChange| {
            let domain = "photos.test".to_owned();
            let done = begin(&mut machine, &seen, &Change::Dns { domain, change });
            let records = machine.state.domains.get("photos.test").cloned().unwrap_or_default();
            done.map(|()| records.into_iter().map(|record| record.data).collect::<Vec<_>>())
        };
        let (mx, txt) = (record("@", "MX", "10 a."), record("@", "TXT", "x"));
        assert_eq!(change(DnsChange::Import(vec![txt, mx])).unwrap(), ["10 a.", "x"]);
        let two = vec![record("@", "MX", "20 b."), record("@", "MX", "30 c.")];
        assert_eq!(change(DnsChange::Set(two)).unwrap(), ["20 b.", "30 c.", "x"]);
        for name in ["@", "www"] {
            let cname = record(name, "CNAME", "d.");
            let both = vec![cname, record("www", "TXT", "y")];
            assert_eq!(change(DnsChange::Set(both)).unwrap_err().code, Code::Precondition);
        }
        let remove = |kind: Option<&str>| DnsChange::Remove {
            name: "@".to_owned(),
            kind: kind.map(str::to_owned),
        };
        assert_eq!(change(remove(Some("MX"))).unwrap(), ["x"]);
        assert_eq!(change(remove(None)).unwrap(), [""; 0]);
        assert!(!machine.state.domains.contains_key("photos.test"));
    }
}
