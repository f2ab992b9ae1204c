//! What `ctl scale` counts, and how many of it there should be.

use std::str::FromStr;

use rung_proto::Role;

/// What there can be more or fewer of.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Scaled {
    Role(Role),
    /// Copies of the databases beside the primary.
    Replicas,
    /// The workers of the only name that an app has.
    Workers,
    /// The processes of one name of an app.
    Process {
        app: String,
        name: String,
    },
}

impl FromStr for Scaled {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match (text, text.split_once('/')) {
            ("replicas", _) => Ok(Scaled::Replicas),
            ("workers" | "worker", _) => Ok(Scaled::Workers),
            (_, Some((app, name))) if !app.is_empty() && !name.is_empty() => {
                Ok(Scaled::Process { app: app.to_owned(), name: name.to_owned() })
            }
            (role, _) => role.parse().map(Scaled::Role).map_err(|_| {
                let roles = Role::ALL.into_iter().filter(|role| *role != Role::Worker);
                let roles: Vec<&str> = roles.map(Role::name).collect();
                format!("possible are {}, workers, APP/WORKER and replicas", roles.join(", "))
            }),
        }
    }
}

/// A number, or the bounds within which the cluster chooses one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Count {
    pub min: u32,
    pub max: u32,
}

impl Count {
    /// The number, if it is one.
    pub fn fixed(self) -> Option<u32> {
        (self.min == self.max).then_some(self.min)
    }
}

impl FromStr for Count {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let number = |text: &str| text.parse::<u32>().map_err(|error| error.to_string());
        let (min, max) = text.split_once("..").unwrap_or((text, text));
        let (min, max) = (number(min)?, number(max)?);
        if min > max {
            return Err("the lower end comes first".to_owned());
        }
        Ok(Self { min, max })
    }
}

/// The size of a pool; `None` lets it grow automatically.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PoolSize(pub Option<u32>);

impl FromStr for PoolSize {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let size = (text != "auto").then(|| text.parse()).transpose();
        size.map(Self).map_err(|_| "specify a number of nodes, or auto")
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum RebalanceSetting {
    /// Allow moves that only improve the balance (the default)
    On,
    /// Stop them; repairs and drains continue
    Off,
    /// Let replicas and primaries leave the nodes chosen by promote, move and role add
    Unpin,
}
