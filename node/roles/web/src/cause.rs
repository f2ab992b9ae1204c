//! Finds the line that says why a program ended among what it printed. That is seldom the
//! last one: runtimes print where they were afterwards, servers that they shut down.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;

/// Lines that are kept of each start, and characters of each.
const LINES: usize = 20;
const LINE: usize = 400;

/// Words of complaint, in lower case.
const COMPLAINTS: [&str; 15] = [
    "error:",
    "fatal",
    "panicked at",
    "cannot ",
    "can't ",
    "could not ",
    "no such file",
    "not found",
    "denied",
    "refused",
    "already in use",
    "already running",
    "not permitted",
    "invalid ",
    "missing ",
];

/// How much a line looks like a cause.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Weight {
    Complaint,
    /// It names an exception, as Python, Node, Java, Ruby and others print it.
    Exception,
}

fn weight(line: &str) -> Option<Weight> {
    let names_exception = line.split([' ', '(', ')']).any(|word| {
        let name = word.strip_suffix(':').unwrap_or(word);
        let closed = word.ends_with(':') || line.ends_with(word) || line.ends_with(')');
        closed && name.len() < 100 && (name.ends_with("Error") || name.ends_with("Exception"))
    });
    if names_exception {
        return Some(Weight::Exception);
    }
    let lower = line.to_lowercase();
    COMPLAINTS.iter().any(|word| lower.contains(word)).then_some(Weight::Complaint)
}

/// What one start has printed.
#[derive(Default, Debug)]
struct Words {
    last: VecDeque<String>,
    cause: Option<(Weight, String)>,
}

impl Words {
    fn add(&mut self, line: &str) {
        let line: String = line.chars().take(LINE).collect();
        if let Some(weight) = weight(&line) {
            // The first complaint leads to the others. Of exceptions the last one counts:
            // it is the root of a chain, or what became of it.
            let known = self.cause.as_ref().map(|(weight, _)| *weight);
            if known < Some(weight) || weight == Weight::Exception {
                self.cause = Some((weight, line.trim().to_owned()));
            }
        }
        if self.last.len() >= LINES {
            self.last.pop_front();
        }
        self.last.push_back(line);
    }

    /// The cause, to stand behind what Rung saw, and the last lines.
    fn text(&self) -> String {
        let cause = self.cause.as_ref().map(|(_, line)| format!(": {line}"));
        let lines = self.last.iter().map(|line| format!("\n  {line}"));
        cause.into_iter().chain(lines).collect()
    }
}

#[derive(Default, Debug)]
struct Starts {
    present: Words,
    /// Of the last start that failed.
    failed: Option<Words>,
}

/// What the starts of one instance have printed.
#[derive(Clone, Debug, Default)]
pub(crate) struct LastWords(Arc<Mutex<Starts>>);

impl LastWords {
    pub fn add<'a>(&self, lines: impl Iterator<Item = &'a str>) {
        let mut starts = self.0.lock();
        lines.for_each(|line| starts.present.add(line));
    }

    /// The process is gone; what follows belongs to another start.
    pub fn end(&self) {
        let mut starts = self.0.lock();
        starts.failed = Some(std::mem::take(&mut starts.present));
    }

    pub fn clear(&self) {
        *self.0.lock() = Starts::default();
    }

    /// The instance is healthy: failures of before explain nothing any more.
    pub fn forget_failure(&self) {
        self.0.lock().failed = None;
    }

    /// Belongs behind a problem: of the start that failed, or else of the present one.
    pub fn text(&self) -> String {
        let starts = self.0.lock();
        starts.failed.as_ref().unwrap_or(&starts.present).text()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cause(printed: &str) -> Option<String> {
        let mut words = Words::default();
        printed.lines().for_each(|line| words.add(line));
        words.cause.map(|(_, line)| line)
    }

    #[test]
    fn the_cause_is_found_among_what_runtimes_and_servers_print() {
        let python = "[INFO] Starting\nTraceback (most recent call last):\n  File \"app.py\", \
                      line 1, in <module>\n    import flask\nModuleNotFoundError: No module named \
                      'flask'\n[INFO] Worker exiting\n[ERROR] Shutting down: Master\n\
                      [ERROR] Reason: Worker failed to boot.";
        assert_eq!(cause(python).as_deref(), Some("ModuleNotFoundError: No module named 'flask'"));
        let node = "node:internal/modules/cjs/loader:1143\n  throw err;\n  ^\n\n\
                    Error: Cannot find module 'express'\nRequire stack:\n- /app/server.js\n    \
                    at Module._load (node:internal) {\n  code: 'MODULE_NOT_FOUND'\n}\n\nNode.js v20";
        assert_eq!(cause(node).as_deref(), Some("Error: Cannot find module 'express'"));
        let java = "Exception in thread \"main\" java.lang.IllegalStateException: no server\n\
                    \tat Main.main(Main.java:5)\n\
                    Caused by: java.net.BindException: Address already in use\n\t... 3 more";
        assert_eq!(
            cause(java).as_deref(),
            Some("Caused by: java.net.BindException: Address already in use")
        );
        let ruby = "app.rb:1:in `require': cannot load such file -- sinatra (LoadError)\n\
                    \tfrom app.rb:1:in `<main>'";
        assert_eq!(cause(ruby).as_deref(), ruby.lines().next());
        let shell = "mkdir: cannot create directory 'tmp': Permission denied\nfoo: not found";
        assert_eq!(cause(shell).as_deref(), shell.lines().next());
        assert_eq!(cause("listening\nready\n"), None);
    }

    #[test]
    fn a_cause_is_remembered_however_much_follows() {
        let words = LastWords::default();
        words.add(["KeyError: 'DATABASE_URL'"].into_iter());
        for _ in 0..100 {
            words.add(["  at somewhere"].into_iter());
        }
        assert_eq!(words.text().lines().next(), Some(": KeyError: 'DATABASE_URL'"));
        assert_eq!(words.text().lines().count(), 1 + LINES);
    }

    #[test]
    fn a_failed_start_is_told_of_until_the_instance_is_healthy() {
        let words = LastWords::default();
        words.add(["KeyError: 'A'"].into_iter());
        words.end();
        words.add(["starting"].into_iter());
        assert!(words.text().starts_with(": KeyError: 'A'"));
        words.forget_failure();
        assert_eq!(words.text(), "\n  starting");
    }
}
