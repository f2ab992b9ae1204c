//! Warnings about nodes whose processes need more memory or CPU than the node has.

use super::{Host, Layout, Load};
use crate::apply::Machine;
use crate::queries::view::View;
use crate::state::command::{Command, Proposal};
use crate::state::{ReleaseRecord, State, words};

/// A warning for each resource that is short on some node.
pub fn shortages(state: &State, view: &View) -> Vec<String> {
    describe(&Layout::new(state, view).hosts.iter().collect::<Vec<_>>())
}

impl Layout<'_> {
    /// The shortages on the nodes that run an app's web processes (`None`) or workers of a name.
    pub fn shortages_of(&self, app: &str, process: Option<&str>) -> Vec<String> {
        let groups = self.groups_of(app).iter().filter(|group| group.process == process);
        describe(&groups.flat_map(|it| it.on.keys()).map(|it| &self.hosts[*it]).collect::<Vec<_>>())
    }
}

/// The shortages on an app's nodes once this release is current.
pub(crate) fn after_deploy(
    record: &ReleaseRecord,
    release: u32,
    state: &State,
    view: &View,
) -> Vec<String> {
    let (app, mut manifest) = (&record.manifest.name, Box::new(record.manifest.clone()));
    // No node would be eligible for a release that has not been built.
    manifest.build = None;
    let ReleaseRecord { digest, size, .. } = *record;
    let command = Command::All(vec![
        Command::PutRelease { app: app.clone(), release, digest, size, manifest },
        Command::SetCurrent { app: app.clone(), release },
    ]);
    let proposal = Proposal { at_ms: view.now_ms, if_index: None, by: String::new(), command };
    let mut machine = Machine { state: state.clone(), ..Machine::default() };
    if machine.apply(state.index + 1, &proposal).0.is_err() {
        return Vec::new();
    }
    let layout = Layout::new(&machine.state, view);
    describe(&layout.hosts.iter().filter(|host| host.runs(app)).collect::<Vec<_>>())
}

fn describe(hosts: &[&Host]) -> Vec<String> {
    let warning = |name: &str, amount: fn(Load) -> u64, unit: &str, per_unit: f64| {
        let excess = |host: &Host| amount(host.load).saturating_sub(amount(host.capacity));
        let short = || hosts.iter().filter(|host| host.has_reported && excess(host) > 0);
        let worst = short().rev().max_by_key(|host| excess(host))?;
        let others = match short().count() as u64 - 1 {
            0 => String::new(),
            count => format!(", and on {}", words::count(count, "other node")),
        };
        let [needed, total] = [worst.load, worst.capacity].map(|it| amount(it) as f64 / per_unit);
        Some(format!(
            "not enough {name} on {}, whose processes need {needed:.1} of {total:.1} \
             {unit}{others}; add a node, or lower `{}` or `instances` in rung.toml",
            worst.node.name,
            name.to_lowercase()
        ))
    };
    let memory = warning("memory", |it| it.memory, "GiB", f64::from(1 << 30));
    memory.into_iter().chain(warning("CPU", |it| it.millicpus, "cores", 1e3)).collect()
}
