//! The file logic, on temporary directories. `tests/processes/limits.rs` uses the kernel's cgroups.

use super::hierarchy::locate_v1;
use super::*;

const LIMITS: ResourceLimits =
    ResourceLimits { memory_bytes: Some(64 << 20), millicpus: Some(1500), processes: Some(20) };

fn directory(files: &[(&str, &str)]) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    files.iter().for_each(|(name, text)| fs::write(dir.path().join(name), text).unwrap());
    dir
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
    let cgroups = Cgroups { hierarchies: Hierarchies::default() };
    assert!(cgroups.make(ResourceLimits::NONE).unenforced.is_empty());
    let groups = cgroups.make(LIMITS);
    let errors: Vec<_> = groups.unenforced().collect();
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
    let cgroups = Cgroups { hierarchies: Hierarchies { unified: None, v1 } };
    assert_eq!(cgroups.make(ResourceLimits::NONE).dirs().count(), 0);
    let groups = cgroups.make(LIMITS);
    let errors: Vec<_> = groups.unenforced().collect();
    assert_eq!(groups.dirs().count(), 1);
    // A plain directory has no interface files.
    assert!(errors[2].contains("pids.max: No such file"), "{errors:?}");
    groups.remove();
    assert_eq!(fs::read_dir(parent.path()).unwrap().count(), 0);
}

#[test]
fn version_2_counters_are_read() {
    let dir = directory(&[
        ("memory.stat", "anon_thp 9\nanon 1000\nfile 5000\nshmem 24\n"),
        ("memory.events", "max 7\noom 3\noom_kill 2\noom_group_kill 0\n"),
        ("pids.events", "max 0\n"),
        ("cpu.stat", "usage_usec 1500\nuser_usec 1000\n"),
    ]);
    let applied = |limit| AppliedLimit { limit, version: Version::V2, dir: dir.path().to_owned() };
    let limits = Limit::all(LIMITS).map(applied).collect();
    let groups = Groups { unified: Some(dir.path().to_owned()), limits, ..Groups::default() };
    assert_eq!(groups.memory_bytes(), Some(1024));
    assert_eq!(groups.cpu_time(), Some(Duration::from_micros(1500)));
    assert_eq!(groups.oom_kills(), Some((Limit::MemoryBytes(64 << 20), 2)));
    assert_eq!(groups.reached_process_limit(), None);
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
    remove_abandoned(parent.path());
    assert_eq!(names.map(|name| parent.path().join(name).exists()), [false, true, true, true]);
}
