//! The file logic, on temporary directories. The cluster tests use the kernel's cgroups.

use super::hierarchy::locate_v1;
use super::*;

const LIMITS: ResourceLimits =
    ResourceLimits { memory_bytes: Some(64 << 20), millicpus: Some(1500), processes: Some(20) };

fn directory(files: &[(&str, &str)]) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    files.iter().for_each(|(name, text)| fs::write(dir.path().join(name), text).unwrap());
    dir
}

fn app(name: &str) -> Owner {
    Owner::App(name.to_owned())
}

fn unified(parent: &Path) -> Hierarchies {
    Hierarchies { unified: Some(parent.to_owned()), ..Hierarchies::default() }
}

#[test]
fn a_small_cpu_limit_gets_a_longer_period() {
    let bandwidths = [10, 100, 500].map(super::limits::cpu_bandwidth);
    assert_eq!(bandwidths, [(1000, 100_000), (1000, 10_000), (5000, 10_000)]);
}

#[test]
fn each_version_gets_its_own_files() {
    let v1 = [
        ("memory.limit_in_bytes", "67108864"),
        ("memory.memsw.limit_in_bytes", "67108864"),
        ("cpu.cfs_period_us", "10000"),
        ("cpu.cfs_quota_us", "15000"),
        ("pids.max", "20"),
    ];
    let mut v1_without_swap_accounting = v1;
    v1_without_swap_accounting[1] = ("memory.swappiness", "0");
    let v2 = [
        ("memory.max", "67108864"),
        ("cpu.max", "15000 10000"),
        ("pids.max", "20"),
        ("memory.swap.max", "0"),
    ];
    let cases = [
        (Version::V1, &v1[..]),
        (Version::V1, &v1_without_swap_accounting),
        (Version::V2, &v2),
        (Version::V2, &v2[..3]),
    ];
    for (version, files) in cases {
        let dir = directory(&files.iter().map(|(name, _)| (*name, "max")).collect::<Vec<_>>());
        Limit::all(LIMITS).for_each(|limit| limit.write(version, dir.path()).unwrap());
        for (name, value) in files {
            assert_eq!(read(dir.path().join(name)), *value, "{version:?} {name}");
        }
    }
}

#[test]
fn version_2_enables_a_controller_only_in_an_empty_cgroup_or_the_root() {
    let cases = [
        // Enabled controllers, processes, whether it is the root, and the expected result.
        ("cpu", "", false, Ok("+memory")),
        ("cpu memory", "", false, Ok("cpu memory")),
        ("", "1\n", true, Ok("+memory")),
        ("", "1\n", false, Err("shares the cgroup")),
    ];
    for (enabled, members, is_root, expected) in cases {
        let files = [
            ("cgroup.controllers", "cpu memory"),
            ("cgroup.subtree_control", enabled),
            (MEMBERS, members),
            ("cgroup.type", "domain"),
        ];
        let parent = directory(&files[..if is_root { 3 } else { 4 }]);
        let hierarchies = unified(parent.path());
        let result = hierarchies.prepare("memory");
        let control = read(parent.path().join("cgroup.subtree_control"));
        match expected {
            Ok(expected) => assert_eq!((result.unwrap().0, &*control), (Version::V2, expected)),
            Err(text) => {
                assert!(result.unwrap_err().to_string().contains(text) && control.is_empty())
            }
        }
        assert!(matches!(hierarchies.prepare("pids"), Err(limits::Cause::NoController("pids"))));
    }
}

#[test]
fn the_node_moves_into_a_leaf_only_if_it_is_alone_and_has_controllers() {
    let pid = std::process::id().to_string();
    let shared = format!("1\n{pid}");
    for (controllers, members, moves) in
        [("pids", &pid, true), ("pids", &shared, false), ("", &pid, false)]
    {
        let parent = directory(&[("cgroup.controllers", controllers), (MEMBERS, members)]);
        unified(parent.path()).vacate_unified();
        let leaf = parent.path().join(format!("rung-{pid}-node"));
        assert_eq!(read(leaf.join(MEMBERS)) == pid, moves, "{controllers} {members}");
    }
}

#[test]
fn limits_without_cgroups_are_reported_and_unset_ones_are_not() {
    let cgroups = Cgroups::default();
    assert!(cgroups.make(app("a"), ResourceLimits::NONE).unenforced().is_empty());
    let groups = cgroups.make(app("a"), LIMITS);
    let errors = groups.unenforced();
    assert_eq!((groups.members(), errors.len()), (None, 3));
    for (error, limit) in errors.iter().zip(["memory = \"64MB\"", "cpu = 1.5", "processes = 20"]) {
        let expected = format!("limit not enforced: {limit}: the node may not create cgroups");
        assert!(error.starts_with(&expected), "{error}");
    }
}

#[test]
fn controllers_that_share_a_version_1_hierarchy_share_a_cgroup() {
    let parent = directory(&[]);
    let v1 = ["memory", "cpu", "pids"].map(|name| (name, parent.path().to_owned())).into();
    let cgroups = Cgroups { hierarchies: Hierarchies { unified: None, v1 }, ..Cgroups::default() };
    assert_eq!(cgroups.make(app("a"), ResourceLimits::NONE).dirs().count(), 0);
    let groups = cgroups.make(app("a"), LIMITS);
    let errors = groups.unenforced();
    assert_eq!(groups.dirs().count(), 1);
    // A plain directory has no interface files.
    assert!(errors[2].contains("pids.max: No such file"), "{errors:?}");
    groups.remove();
    assert_eq!(fs::read_dir(shared_dir(parent.path())).unwrap().count(), 0);
}

fn limited_groups(dir: &Path) -> Groups {
    let (mut groups, cgroup) =
        (Groups::default(), Cgroup { version: Version::V2, dir: dir.into() });
    groups.unified = Some(dir.to_owned());
    groups.controllers = CONTROLLERS.map(|name| (name, Ok(cgroup.clone()))).into();
    groups.set_limits(LIMITS);
    groups
}

#[test]
fn version_2_counters_are_read() {
    let dir = directory(&[
        ("memory.stat", "sock_throttled 9\nactive_anon 1000\nfile 5000\npagetables 24\n"),
        ("memory.events", "max 7\noom 3\noom_kill 2\noom_group_kill 0\n"),
        ("pids.events", "max 1\n"),
        ("pids.peak", "20\n"),
        ("cpu.stat", "usage_usec 1500\nuser_usec 1000\n"),
    ]);
    let groups = limited_groups(dir.path());
    assert_eq!(groups.memory_bytes(), Some(1024));
    assert_eq!(groups.cpu_time(), Some(Duration::from_micros(1500)));
    let limit = Some(Limit::MemoryBytes(64 << 20));
    assert_eq!(groups.oom_kills(), Some(OomKills { count: 2, limit }));
    assert_eq!(groups.reached_process_limit(), Some(Limit::Processes(20)));
}

#[test]
fn a_shortage_of_the_node_is_not_attributed_to_the_limits_of_its_victim() {
    let dir = directory(&[
        ("memory.events", "max 7\noom 0\noom_kill 1\n"),
        ("pids.events", "max 5\n"),
        ("pids.peak", "3\n"),
    ]);
    let groups = limited_groups(dir.path());
    assert_eq!(groups.oom_kills(), Some(OomKills { count: 1, limit: None }));
    assert_eq!(groups.reached_process_limit(), None);
}

#[test]
fn the_budget_leaves_a_reserve() {
    let memory = |mib: u64| Budget::of_machine(mib * MIB, 0).total_bytes() / MIB;
    assert_eq!([512, 1024, 8192, 131_072].map(memory), [341, 768, 7488, 126_976]);
    let configured = Budget::of_machine(0, 0).with_memory(400 * MIB);
    assert_eq!((configured.memory_bytes, configured.total_bytes()), (400 * MIB, 450 * MIB));
    let unit = directory(&[("pids.max", "1000\n")]);
    let budget = Budget::of_machine(0, budget::max_tasks(Some(&unit.path().join("node"))));
    assert_eq!((budget.tasks, budget.task_share()), (750, 300));
}

#[test]
fn the_victim_is_the_one_that_grew_and_otherwise_the_largest() {
    let choose = |sizes: [(u64, u64); 2], is_budget_full| {
        let all = sizes.map(|(baseline, bytes)| victim::Candidate { bytes, baseline });
        victim::choose(&all, 1000, is_budget_full)
    };
    assert_eq!(choose([(600, 600), (30, 280)], true), Some(1), "a query beside a large app");
    assert_eq!(choose([(830, 840), (0, 40)], true), Some(0), "a slow leak beside a small job");
    assert_eq!(choose([(500, 500), (0, 40)], false), None, "another service has grown");
    assert_eq!(choose([(20, 20), (0, 40)], true), None, "a tmpfs holds the memory");
}

#[test]
fn a_commit_that_waits_for_replicas_is_never_terminated() {
    assert!(victim::may_terminate("postgres: shop shop [local] SELECT"));
    assert!(!victim::may_terminate("postgres: shop shop [local] COMMIT waiting for 0/3000148"));
    assert!(!victim::may_terminate("/usr/lib/postgresql/15/bin/postgres\0-D"));
}

#[test]
fn a_task_shortage_names_only_its_cause_and_expires() {
    for (tasks, expected) in [
        ([10, 400, 10], "the app b uses over 80% of the 400 processes"),
        ([290, 300, 290], "(limit: 1000); the app b has the most"),
    ] {
        let mut report =
            report::Report::new("n1", Budget { memory_bytes: 0, cache_bytes: 0, tasks: 1000 });
        report.tasks(&["a", "b", "c"].map(app).into_iter().zip(tasks).collect());
        let status = report.status();
        assert!(status.len() == 1 && status[0].describe("n1").contains(expected), "{status:?}");
        report.expire(std::time::Instant::now() + Duration::from_secs(61));
        assert!(report.status().is_empty());
    }
}

#[test]
fn version_1_cgroups_are_found_outside_the_nodes_weighted_cgroup() {
    let mounts = "4 2 0:7 / /cg/cpuset rw - cgroup cgroup rw,cpuset\n\
                  5 2 0:9 / /cg/cpu rw shared:4 - cgroup cgroup rw,cpu,cpuacct\n\
                  6 2 0:8 /docker/1 /cg/memory rw - cgroup cgroup rw,memory\n\
                  7 2 0:6 / /cg/unified rw - cgroup2 cgroup2 rw\n";
    let cgroups = "5:cpuset:/b\n4:cpu,cpuacct:/a/rung-node-7\n3:memory:/docker/1/c\n0::/\n";
    let locate = |controller| locate_v1(controller, cgroups, mounts, 7);
    assert_eq!(locate("cpu"), Some("/cg/cpu/a".into()));
    assert_eq!(locate("memory"), Some("/cg/memory/c".into()));
    assert_eq!(locate("pids"), None);
}

#[test]
fn only_cgroups_of_exited_nodes_are_removed() {
    let parent = directory(&[]);
    let live = format!("rung-{}-1", std::process::id());
    // 5000000 is above the largest process ID.
    let names = ["rung-5000000-1", &live, "rung-node-5000000", "other-5000000-1"];
    names.iter().for_each(|name| fs::create_dir(parent.path().join(name)).unwrap());
    fs::create_dir_all(parent.path().join("rung-5000000-apps/rung-5000000-2")).unwrap();
    remove_abandoned(parent.path());
    assert_eq!(names.map(|name| parent.path().join(name).exists()), [false, true, true, true]);
    assert!(!parent.path().join("rung-5000000-apps").exists());
}
