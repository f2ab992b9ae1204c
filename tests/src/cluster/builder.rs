//! The options of a test cluster.

use super::Cluster;
use crate::network::Company;

/// How a cluster is started.
#[derive(Clone, Debug)]
pub struct Builder {
    pub(super) nodes: u8,
    pub(super) dcs: Vec<&'static str>,
    pub(super) company: Company,
    pub(super) arguments: Vec<String>,
    pub(super) variables: Vec<(&'static str, &'static str)>,
    pub(super) on_machines: bool,
    pub(super) is_prioritized: bool,
}

impl Default for Builder {
    fn default() -> Self {
        Self {
            nodes: 5,
            dcs: vec!["east", "west"],
            company: Company::Others,
            arguments: Vec::new(),
            variables: Vec::new(),
            on_machines: false,
            is_prioritized: false,
        }
    }
}

impl Builder {
    #[must_use]
    pub fn nodes(mut self, nodes: u8) -> Self {
        self.nodes = nodes;
        self
    }

    /// No other cluster of this process runs meanwhile. `scripts/test.sh` runs each test in its
    /// own process and keeps CPU time in reserve instead; see `scripts/ci/run_tests.py`.
    #[must_use]
    pub fn alone(mut self) -> Self {
        self.company = Company::Nobody;
        self
    }

    /// It runs beside another cluster of the same test.
    #[must_use]
    pub fn beside(mut self) -> Self {
        self.company = Company::Same;
        self
    }

    /// The nodes raise their priority, as they do outside tests. It is off by default because
    /// the weights of several clusters add up and starve the tests' own clients.
    #[must_use]
    pub fn prioritized(mut self) -> Self {
        self.is_prioritized = true;
        self
    }

    pub(super) fn priority(&self) -> &'static str {
        if self.is_prioritized { "on" } else { "off" }
    }

    /// Given to every start of every node.
    #[must_use]
    pub fn argument(mut self, argument: &str) -> Self {
        self.arguments.push(argument.to_owned());
        self
    }

    /// An environment variable for every start of every node.
    #[must_use]
    pub fn variable(mut self, name: &'static str, value: &'static str) -> Self {
        self.variables.push((name, value));
        self
    }

    /// The data centers that nodes are in, by turns.
    #[must_use]
    pub fn dcs(mut self, dcs: &[&'static str]) -> Self {
        self.dcs = dcs.to_vec();
        self
    }

    /// Every node has a machine of its own, whose cables can be cut; see
    /// [`crate::namespaces::missing`].
    #[must_use]
    pub fn on_machines(mut self) -> Self {
        self.on_machines = true;
        self
    }

    /// Starts the nodes and waits until they are settled.
    ///
    /// # Panics
    /// When they do not get that far.
    #[track_caller]
    pub fn start(self) -> Cluster {
        let mut cluster = Cluster::empty(self);
        let count = cluster.builder.nodes;
        cluster.found();
        if count > 1 {
            cluster.make_token(u32::from(count) - 1);
            for number in 2..=count {
                cluster.join(number);
            }
        }
        cluster.wait_settled();
        cluster
    }
}
