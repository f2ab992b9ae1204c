//! Tests that every command has the complexity that Redis documents.
//!
//! The scripts in `complexity/` run on keys of N and 100 N members. Callgrind counts the
//! instructions that each command takes in a cache, on a primary and on its replica together.

mod fixture;

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use fixture::Fixture;
use rung_resp::subcommands;
use rung_resp::table::COMMANDS;

/// The directory for the results. It is set in the process that Callgrind runs.
const OUTPUT: &str = "RUNG_COMPLEXITY_OUTPUT";
/// Each script's name, its N, and the factor by which costs may grow at 100 N.
const SCRIPTS: [(&str, usize, u64); 2] = [("sublinear", 200, 3), ("linear", 10, 200)];

/// A script has commands that are separated by `;` or a newline, and comment lines.
fn commands(script: &str) -> Vec<String> {
    let path = format!("{}/src/complexity/{script}.txt", env!("CARGO_MANIFEST_DIR"));
    let text = std::fs::read_to_string(path).unwrap();
    let lines = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.flat_map(|line| line.split("; ")).map(str::to_owned).collect()
}

#[test]
fn every_command_and_subcommand_is_in_a_script() {
    let mut missing = BTreeSet::new();
    for spec in COMMANDS {
        missing.insert(format!("{} ", spec.name));
        missing.extend(subcommands::parts(spec.name).map(|part| format!("{} {part} ", spec.name)));
    }
    for command in SCRIPTS.iter().flat_map(|(script, ..)| commands(script)) {
        let command = command.to_lowercase() + " ";
        missing.retain(|name| !command.starts_with(name));
    }
    assert!(missing.is_empty(), "add these to a script in src/complexity: {missing:?}");
}

#[test]
fn instructions_and_logged_bytes_grow_as_documented() {
    if let Some(output) = std::env::var_os(OUTPUT) {
        return run_scripts(Path::new(&output));
    }
    if Command::new("valgrind").arg("--version").output().is_err() {
        return rung_test_support::skip("valgrind is not installed");
    }
    let (mut costs, mut failures) = (measure().into_iter(), Vec::new());
    for (script, _, factor) in SCRIPTS {
        let commands = commands(script);
        let small: Vec<_> = costs.by_ref().take(commands.len()).collect();
        for (command, small) in commands.iter().zip(small) {
            let large = costs.next().unwrap();
            let report = format!("{command}: {small:?}, then {large:?}");
            println!("{report}");
            if large.instructions > factor * small.instructions
                || large.logged_bytes > factor * small.logged_bytes
            {
                failures.push(report);
            }
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

#[derive(Debug)]
struct Cost {
    instructions: u64,
    logged_bytes: u64,
}

fn run_scripts(output: &Path) {
    let mut logged = String::new();
    for (script, size, _) in SCRIPTS {
        for size in [size, 100 * size] {
            let mut fixture = Fixture::new(size);
            for command in commands(script) {
                logged += &format!("{}\n", fixture.run(&command));
            }
        }
    }
    std::fs::write(output.join("logged"), logged).unwrap();
}

/// Runs the current test again under Callgrind, which writes a profile for each command.
fn measure() -> Vec<Cost> {
    let output = tempfile::tempdir().unwrap();
    let function = std::any::type_name_of_val(&fixture::measured);
    let child = Command::new("valgrind")
        .args(["--tool=callgrind", "--callgrind-out-file=profile", "--compress-strings=no"])
        .args([format!("--toggle-collect={function}"), format!("--dump-after={function}")])
        .arg(std::env::current_exe().unwrap())
        .args(["--exact", std::thread::current().name().unwrap()])
        .env(OUTPUT, output.path())
        .current_dir(&output)
        .output()
        .unwrap();
    let log = [child.stdout, child.stderr].concat();
    assert!(child.status.success(), "{}", String::from_utf8_lossy(&log));
    let read = |name: &str| std::fs::read_to_string(output.path().join(name)).unwrap();
    let cost = |(bytes, number): (&str, usize)| Cost {
        instructions: instructions(&read(&format!("profile.{number}"))),
        logged_bytes: bytes.parse().unwrap(),
    };
    read("logged").lines().zip(1..).map(cost).collect()
}

/// Omits the allocator, which defers the work of earlier frees to an arbitrary later call.
fn instructions(profile: &str) -> u64 {
    let (mut lines, mut is_allocator, mut sum) = (profile.lines(), false, 0);
    while let Some(line) = lines.next() {
        if let Some(file) = line.strip_prefix("fl=") {
            is_allocator = file.contains("malloc/");
        } else if line.starts_with("calls=") {
            // The inclusive cost of the callee follows.
            lines.next();
        } else if !is_allocator && line.starts_with(|first| "0123456789+-*".contains(first)) {
            sum += line.split(' ').nth(1).map_or(0, |count| count.parse::<u64>().unwrap());
        }
    }
    assert!(sum > 0, "{profile}");
    sum
}
