use rung_api::{Change, OperatorChange, OperatorRole};
use rung_proto::NodeId;

use super::*;
use crate::apply::Machine;
use crate::plans::{Prepared, plan};
use crate::samples::{Applies, cluster, kill, proposal, put_release, release, view};
use crate::state::command::{Answer, Command, Proposal};
use crate::state::{ACCESS_MERGE_MS, ACCESS_NOTE};

const HASH: Digest = Digest([1; 32]);

fn grant(role: OperatorRole, apps: &[&str], domains: &[&str]) -> Grant {
    let set = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
    Grant {
        role,
        apps: set(apps),
        domains: set(domains),
        any_domain: false,
        logs: [].into(),
        require_sandbox: false,
    }
}

fn add(name: &str, grant: Grant) -> Change {
    let (name, ttl_ms) = (name.to_owned(), Some(1000));
    Change::Operator { change: OperatorChange::Add { name, grant, token_hash: HASH, ttl_ms } }
}

fn reported_view(state: &State) -> View {
    let mut view = view(state);
    view.soft.values_mut().for_each(|soft| soft.platform = "x86_64-debian-12".to_owned());
    view
}

fn start(machine: &mut Machine, change: &Change, prepared: Prepared) -> Result<Answer, Code> {
    let planned = plan(change, prepared, &machine.state, &view(&machine.state));
    let new = planned.map_err(|failure| failure.code)?.unwrap();
    machine.run(Command::StartOperation(Box::new(new))).map_err(|failure| failure.code)
}

#[test]
fn a_token_is_valid_until_it_expires_or_its_operator_is_removed() {
    let mut machine = cluster(&["east"]);
    let now_ms = view(&machine.state).now_ms;
    let admin = || grant(OperatorRole::Admin, &[], &[]);
    let mut change = |change: Change| start(&mut machine, &change, Prepared::default()).map(drop);
    assert_eq!(change(add("ada@example.org", admin())), Ok(()));
    assert_eq!(change(add("ada@example.org", admin())), Err(Code::AlreadyExists));
    assert_eq!(change(add("same-token", admin())), Err(Code::AlreadyExists));
    for (name, grant) in [
        ("root (for ada)", admin()),
        ("", admin()),
        ("ci", grant(OperatorRole::Deployer, &[], &[])),
        ("ci", grant(OperatorRole::Deployer, &["shop*"], &[])),
        ("ci", grant(OperatorRole::Deployer, &["files/shop"], &[])),
        ("ci", grant(OperatorRole::Deployer, &["shop"], &["*"])),
        ("ci", grant(OperatorRole::Viewer, &["shop"], &[])),
    ] {
        assert_eq!(change(add(name, grant)), Err(Code::Usage), "{name}");
    }
    let code = |state: &State, hash, at| state.authenticate(hash, at).err().map(|it| it.code);
    assert_eq!(code(&machine.state, HASH, now_ms + 999), None);
    assert_eq!(code(&machine.state, HASH, now_ms + 1000), Some(Code::TokenExpired));
    assert_eq!(code(&machine.state, Digest([2; 32]), now_ms), Some(Code::TokenInvalid));
    let change = OperatorChange::Remove { name: "ada@example.org".to_owned() };
    start(&mut machine, &Change::Operator { change }, Prepared::default()).unwrap();
    assert_eq!(code(&machine.state, HASH, now_ms), Some(Code::TokenInvalid));
}

#[test]
fn a_deployer_adds_only_granted_domains_and_takes_no_paths_from_other_apps() {
    let mut machine = cluster(&["east"]);
    let manifest = |name: &str, domains: &str, more: &str| {
        let text = format!("name = '{name}'\ndomain = {domains}\n[web]\ncommand = 'x'\n{more}");
        rung_bundle::parse_manifest(&text).unwrap()
    };
    let shared = "'site.test'";
    for manifest in [manifest("site", shared, ""), manifest("shop", shared, "path = ['/shop']")] {
        let (app, manifest) = (manifest.name.clone(), Box::new(manifest));
        machine.done(Command::PutRelease { app, release: 1, digest: HASH, size: 1, manifest });
    }
    machine.done(put_release("shop", 2, 1));
    let grant = grant(OperatorRole::Deployer, &["shop"], &["one.test", "*.shop.test"]);
    for (domains, more, forbidden) in [
        ("'shop.test'", "path = ['/any']", None),
        ("['one.test', 'a.b.shop.test', '*.shop.test']", "", None),
        (shared, "path = ['/shop']", None),
        (shared, "path = ['/login']", Some("site.test")),
        ("['shop.test', 'myshop.test']", "", Some("myshop.test")),
        ("'a.one.test'", "", Some("a.one.test")),
        ("'shop.test'", "[files]\ndomain = 'files.test'", Some("files.test")),
    ] {
        let new = manifest("shop", domains, more);
        assert_eq!(forbidden_domain(&grant, &new, &machine.state), forbidden, "{domains} {more}");
    }
}

#[test]
fn deployers_are_refused_while_a_node_that_can_run_apps_shares_their_user() {
    let mut machine = cluster(&["east", "east"]);
    let mut view = reported_view(&machine.state);
    assert_eq!(require_app_users(&machine.state, &view), Ok(()));
    view.soft.get_mut(&NodeId(2)).unwrap().apps_share_user = true;
    for role in [Role::Web, Role::Worker] {
        assert!(require_app_users(&machine.state, &view).unwrap_err().why.contains("n2"));
        machine.done(Command::SetPin { node: NodeId(2), role, pin: Some(Pin::Exclude) });
    }
    assert_eq!(require_app_users(&machine.state, &view), Ok(()));
}

#[test]
fn a_deploy_belongs_to_its_app_and_a_cluster_operation_to_none() {
    let mut machine = cluster(&["east"]);
    let prepared = Prepared { release: Some(release("shop", 1, 1)), ..Prepared::default() };
    let cordon = Change::Cordon { node: "n1".to_owned(), on: true };
    for (change, app) in [(Change::Deploy { bundle: HASH }, Some("shop")), (cordon, None)] {
        let Ok(Answer::Operation(id)) = start(&mut machine, &change, prepared.clone()) else {
            panic!("{change:?} was refused");
        };
        assert_eq!(machine.state.app_of_operation(id), app);
    }
}

#[test]
fn deployers_wait_for_the_report_of_a_node_that_is_up_and_doctor_warns_only_if_one_exists() {
    let mut machine = cluster(&["east", "east"]);
    let mut view = reported_view(&machine.state);
    let change = add("ci", grant(OperatorRole::Deployer, &["shop"], &[]));
    let new = plan(&change, Prepared::default(), &machine.state, &view).unwrap().unwrap();
    let code = |state: &State, view: &View| require_app_users(state, view).err().map(|it| it.code);
    view.soft.get_mut(&NodeId(2)).unwrap().platform.clear();
    assert_eq!(code(&machine.state, &view), Some(Code::Unreachable));
    view.soft.remove(&NodeId(2));
    assert_eq!(code(&machine.state, &view), Some(Code::Unreachable));
    kill(&mut view, 2);
    assert_eq!(code(&machine.state, &view), None);

    view.soft.get_mut(&NodeId(1)).unwrap().apps_share_user = true;
    assert!(isolation_finding(&machine.state, &view).is_none());
    machine.done(Command::StartOperation(Box::new(new)));
    assert!(isolation_finding(&machine.state, &view).unwrap().message.contains("on n1"));
}

#[test]
fn a_deployer_takes_no_implied_host_and_a_wildcard_grant_covers_no_foreign_app() {
    let manifest = |name: &str, domain: &str, path: &str| {
        let web = format!("[web]\ncommand = 'x'\npath = ['{path}']");
        // A wildcard cannot be an app's first domain.
        let first = match (domain.starts_with('*'), name) {
            (false, _) => "",
            (true, "shop") => "'x.test', ",
            (true, _) => "'y.test', ",
        };
        rung_bundle::parse_manifest(&format!(
            "name = '{name}'\ndomain = [{first}'{domain}']\n{web}"
        ))
        .unwrap()
    };
    // The other app and its domain, shop's earlier domain, the grant, and shop's new domain.
    for (other, theirs, earlier, granted, new, is_allowed) in [
        ("bank", "www.a.test", "a.test", "x.test", "a.test", false),
        ("bank", "www.a.test", "a.test", "a.test", "a.test", false),
        ("bank", "a.test", "cdn.a.test", "x.test", "cdn.a.test", false),
        ("bank", "a.test", "x.test", "*.a.test", "www.a.test", false),
        ("bank", "a.test", "x.test", "*.a.test", "cdn.a.test", false),
        ("bank", "b.a.test", "x.test", "*.a.test", "b.a.test", false),
        ("bank", "b.a.test", "x.test", "*.a.test", "*.a.test", false),
        ("bank", "*.a.test", "x.test", "*.a.test", "b.a.test", false),
        ("bank", "*.a.test", "x.test", "b.a.test", "b.a.test", true),
        ("bank", "b.a.test", "x.test", "b.a.test", "b.a.test", true),
        ("bank", "b.a.test", "x.test", "*.a.test", "c.a.test", true),
        ("bank", "cdn.a.test", "a.test", "x.test", "a.test", true),
        ("blog", "b.a.test", "x.test", "*.a.test", "b.a.test", true),
    ] {
        let mut machine = cluster(&["east"]);
        for manifest in [manifest(other, theirs, "/login"), manifest("shop", earlier, "/shop")] {
            let (app, manifest) = (manifest.name.clone(), Box::new(manifest));
            machine.done(Command::PutRelease { app, release: 1, digest: HASH, size: 1, manifest });
        }
        let grant = grant(OperatorRole::Deployer, &["shop", "blog"], &[granted]);
        let deployed = manifest("shop", new, "/login/form");
        let forbidden = forbidden_domain(&grant, &deployed, &machine.state);
        assert_eq!(forbidden.is_none(), is_allowed, "{new} beside {theirs} with {granted}");
    }
}

#[test]
fn repeated_access_notes_are_merged_for_each_operator_and_action() {
    let mut machine = cluster(&["east"]);
    let mut added_entries = |by: &str, action: &str, at_ms: u64| {
        let (kind, message) = (ACCESS_NOTE.to_owned(), action.to_owned());
        let note = Command::Note { kind, message, node: None, app: None };
        let (index, before) = (machine.state.index + 1, machine.state.audit.len());
        machine.apply(index, &Proposal { by: by.to_owned(), ..proposal(at_ms, note) }).0.unwrap();
        machine.state.audit.len() - before
    };
    for expected in [1, 0] {
        assert_eq!(added_entries("operator ci", "read a password", 0), expected);
        assert_eq!(added_entries("operator ci", "read jobs", 0), expected);
        assert_eq!(added_entries("operator ada", "read a password", 0), expected);
    }
    assert_eq!(added_entries("operator ci", "read jobs", ACCESS_MERGE_MS - 1), 0);
    assert_eq!(added_entries("operator ci", "read jobs", ACCESS_MERGE_MS), 1);
}

#[test]
fn a_deployer_calls_only_its_own_services_and_those_that_list_the_caller() {
    let parse = |name: &str, rest: &str| {
        let text = format!("name = '{name}'\n[web]\ncommand = 'x'\nprivate = true\n{rest}");
        rung_bundle::parse_manifest(&text).unwrap()
    };
    let mut machine = cluster(&["east"]);
    let change = add("ci", grant(OperatorRole::Admin, &[], &[]));
    start(&mut machine, &change, Prepared::default()).unwrap();
    let mut deployer = machine.state.operators.values().next().unwrap().clone();
    deployer.grant = grant(OperatorRole::Deployer, &["shop", "own"], &[]);
    for (name, caller) in [("own", "blog"), ("shared", "shop"), ("foreign", "blog")] {
        let manifest = Box::new(parse(name, &format!("callers = ['{caller}']")));
        let app = name.to_owned();
        machine.done(Command::PutRelease { app, release: 1, digest: HASH, size: 1, manifest });
        let shop = parse("shop", &format!("[services]\nURL = '{name}'"));
        let result = crate::queries::services::authorize(&deployer, &shop, &machine.state);
        assert_eq!(result.is_ok(), name != "foreign", "{name}");
    }
}

#[test]
fn a_node_without_the_sandbox_causes_a_warning_unless_a_token_requires_it() {
    let mut machine = cluster(&["east", "east"]);
    let (capable, mut view) = (reported_view(&machine.state), reported_view(&machine.state));
    view.soft.get_mut(&NodeId(2)).unwrap().sandbox_error = Some("no BPF".to_owned());
    let text = "name = 'shop'\nsandbox = true\n[worker.a]\ncommand = 'a'";
    let manifest = rung_bundle::manifest::parse_manifest(text).unwrap();
    let (warning, _) =
        crate::queries::sandbox::check(&manifest, &machine.state, &view).unwrap().unwrap();
    assert_eq!(warning, "warning: the sandbox is not enforced on n2: no BPF");

    let strict = Grant { require_sandbox: true, ..grant(OperatorRole::Deployer, &["shop"], &[]) };
    let change = add("ci", strict);
    let refusal = plan(&change, Prepared::default(), &machine.state, &view).unwrap_err();
    assert_eq!(refusal.code, Code::Precondition);
    let new = plan(&change, Prepared::default(), &machine.state, &capable).unwrap().unwrap();
    machine.done(Command::StartOperation(Box::new(new)));
    assert!(crate::queries::sandbox::check(&manifest, &machine.state, &capable).unwrap().is_none());
    let refusal = crate::queries::sandbox::check(&manifest, &machine.state, &view).unwrap_err();
    assert!(refusal.why.contains("on n2: no BPF"), "{refusal:?}");
    assert!(crate::queries::sandbox::finding(&machine.state, &view).is_some());
}

#[test]
fn a_pattern_covers_only_app_names_with_its_prefix() {
    let grant = grant(OperatorRole::Deployer, &["shop-pr-*", "blog"], &[]);
    assert!(grant.covers_app("shop-pr-7") && grant.covers_app("blog"));
    for other in ["shop", "shop-pr", "shop-prod", "shop-pr-7/x", "blog-2"] {
        assert!(!grant.covers_app(other), "{other}");
    }
}

#[test]
fn a_token_adds_only_granted_domains_or_those_that_no_app_has() {
    let mut machine = cluster(&["east"]);
    let text = "name = 'docs'\ndomain = ['docs.test', '*.docs.test']\n[web]\ncommand = 'true'";
    let (app, manifest) = ("docs".to_owned(), Box::new(rung_bundle::parse_manifest(text).unwrap()));
    machine.done(Command::PutRelease { app, release: 1, digest: HASH, size: 1, manifest });
    let named = grant(OperatorRole::Deployer, &["desk"], &["*.desk.test"]);
    let any = Grant { any_domain: true, ..named.clone() };
    for (domain, expected) in [
        ("a.desk.test", [true, true]),
        ("customer.test", [false, true]),
        ("a.docs.test", [false, false]),
    ] {
        assert_eq!(
            [&named, &any].map(|it| may_add_domain(it, domain, &machine.state)),
            expected,
            "{domain}"
        );
    }
}
