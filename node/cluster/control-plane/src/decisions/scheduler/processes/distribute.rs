//! The choice of nodes for a group that has too few or too many processes.

use std::collections::{BTreeMap, BTreeSet};

use super::{Group, Host, Load};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Place {
    /// A worker with a job is stopped last.
    Busy,
    Running,
    New,
}

/// The cost of another process on a host. Fields are compared in order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Cost {
    place: Place,
    overcommits: bool,
    is_avoided: bool,
    count: u32,
    is_unclaimed: bool,
    share: u64,
    penalty: u8,
    host: usize,
}

/// Plans the wanted number of processes. Without `may_search`, it only selects among running ones.
pub(super) fn distribute<'a>(group: &mut Group<'a>, hosts: &mut [Host<'a>], may_search: bool) {
    let mut candidates: Vec<usize> = group.on.keys().copied().collect();
    for host in &candidates {
        group.plan(hosts, *host, 0);
    }
    if may_search {
        candidates = (0..hosts.len()).collect();
    }
    let offer = |group: &Group, hosts: &[Host], host: usize| {
        cost(group, hosts, host).filter(|it| may_search || it.place != Place::New)
    };
    let mut dcs: BTreeMap<usize, (u32, BTreeSet<Cost>)> = BTreeMap::new();
    for host in candidates {
        dcs.entry(hosts[host].dc).or_default().1.extend(offer(group, hosts, host));
    }
    group.unplaced = group.want;
    for placed in 0..group.want {
        let vacant = dcs.iter().filter(|(dc, _)| group.vacancies(hosts, **dc) > 0);
        let best = vacant.flat_map(|(dc, (in_dc, offers))| {
            let dc_cost = group.dc_cost(*dc, *in_dc);
            offers.iter().take(2).map(move |it| {
                // Redundancy outranks capacity: the second process always avoids the first.
                let shares_fate = (placed == 1).then_some((*in_dc, it.count));
                (it.place, shares_fate, it.overcommits, dc_cost, *it)
            })
        });
        let Some((.., best)) = best.min() else { break };
        group.plan(hosts, best.host, best.count + 1);
        group.unplaced -= 1;
        let (in_dc, offers) = dcs.entry(hosts[best.host].dc).or_default();
        *in_dc += 1;
        offers.remove(&best);
        offers.extend(offer(group, hosts, best.host));
    }
}

fn cost(group: &Group, hosts: &[Host], index: usize) -> Option<Cost> {
    let (host, count, here) = (&hosts[index], group.count(index), group.present.get(&index));
    let place = match here.filter(|it| count < it.places) {
        Some(here) if count < here.busy[0].max(here.busy[1]) => Place::Busy,
        Some(_) => Place::Running,
        None if group.may_start_on(hosts, index) => Place::New,
        None => return None,
    };
    // A process whose predecessor has stopped first starts on the same node.
    let is_claimed = host.is_pinned_with(group.tier, 0) || (group.stops_first() && here.is_some());
    let competing = if host.is_ample_for(&group.app.name) { Load::default() } else { host.load };
    Some(Cost {
        place,
        overcommits: place == Place::New && !host.fits(host.load.plus(group.demand, 1)),
        is_avoided: group.avoids(host),
        count,
        is_unclaimed: !is_claimed,
        share: host.share_of(competing.plus(group.demand, 1)),
        penalty: if count == 0 { host.tiers[group.tier].penalty } else { 0 },
        host: index,
    })
}
