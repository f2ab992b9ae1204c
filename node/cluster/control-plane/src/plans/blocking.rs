//! The plan of `ctl app block` and `ctl app unblock`.

use rung_bundle::Manifest;
use rung_proto::{Code, Failure, Prefix};

use super::{Planned, find_app};
use crate::state::State;
use crate::state::command::Command;
use crate::state::operation::NewOperation;
const MAX_BLOCKED: usize = 1_000;

pub(super) fn set(
    name: &str,
    changed: &[Prefix],
    on: bool,
    state: &State,
) -> Result<Planned, Failure> {
    let app = find_app(name, state)?;
    let mut networks = app.blocked.clone();
    if on {
        if !app.manifest().is_some_and(Manifest::has_site) {
            return Err(Failure::new(
                Code::Precondition,
                format!("{name} serves no public requests"),
            )
            .next("block the address in the app that receives its requests"));
        }
        networks.extend(changed);
    } else if let Some(unknown) = changed.iter().find(|network| !networks.contains(network)) {
        return Err(Failure::new(
            Code::NotFound,
            format!("{unknown} is not on the list of {name}"),
        )
        .next(format!("unblock an entry exactly as `ctl app show {name}` lists it")));
    } else {
        networks.retain(|network| !changed.contains(network));
    }
    if on && networks.len().max(changed.len()) > MAX_BLOCKED {
        let what = format!("an app can block at most {MAX_BLOCKED} networks");
        return Err(Failure::new(Code::Precondition, what)
            .next("replace single addresses with larger networks, or use a firewall"));
    }
    if networks == app.blocked {
        return Ok(None);
    }
    let what = match changed {
        [network] => network.to_string(),
        _ => format!("{} networks", changed.len()),
    };
    Ok(Some(NewOperation {
        kind: "block".to_owned(),
        summary: format!("{} {what} for {name}", if on { "block" } else { "unblock" }),
        result: format!("{name} {} {what}", if on { "blocks" } else { "no longer blocks" }),
        // Not the app's subject, so that it also works during a deploy.
        subjects: vec![format!("block/{name}")],
        initial: vec![Command::SetBlocked { app: name.to_owned(), networks: changed.to_vec(), on }],
        steps: Vec::new(),
        compensation: Vec::new(),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::{Applies, cluster, put_release};

    #[test]
    fn networks_are_added_and_removed_exactly_and_bounded() {
        let mut machine = cluster(&["east"]);
        machine.done(put_release("shop", 1, 1));
        let [network, inside] = ["192.0.2.0/24", "192.0.2.7/32"].map(|it| it.parse().unwrap());
        let operation = set("shop", &[network], true, &machine.state).unwrap().unwrap();
        machine.done(Command::StartOperation(Box::new(operation)));
        assert_eq!(set("shop", &[network], true, &machine.state), Ok(None));
        assert_eq!(set("shop", &[inside], false, &machine.state).unwrap_err().code, Code::NotFound);
        let many = (0..1000_u32).map(|it| Prefix::new(std::net::Ipv4Addr::from(it).into(), 32));
        let many: Vec<_> = many.map(Result::unwrap).collect();
        assert_eq!(set("shop", &many, true, &machine.state).unwrap_err().code, Code::Precondition);
        let operation = set("shop", &[network], false, &machine.state).unwrap().unwrap();
        machine.done(Command::StartOperation(Box::new(operation)));
        assert!(machine.state.apps["shop"].blocked.is_empty());
    }
}
