//! The subcommands of CLIENT, CONFIG and other container commands.

use crate::protocol::{Args, Reply};

/// Commands with their parts, and how many words each takes.
pub static PARTS: &[(&str, &str, i8)] = &[
    ("client", "caching", 3),
    ("client", "getname", 2),
    ("client", "getredir", 2),
    ("client", "help", 2),
    ("client", "id", 2),
    ("client", "info", 2),
    ("client", "kill", -3),
    ("client", "list", -2),
    ("client", "no-evict", 3),
    ("client", "no-touch", 3),
    ("client", "reply", 3),
    ("client", "setinfo", 4),
    ("client", "setname", 3),
    ("client", "tracking", -3),
    ("client", "trackinginfo", 2),
    ("client", "unblock", -3),
    ("cluster", "help", 2),
    ("cluster", "info", 2),
    ("cluster", "keyslot", 3),
    ("cluster", "myid", 2),
    ("cluster", "nodes", 2),
    ("cluster", "replicas", 3),
    ("cluster", "shards", 2),
    ("cluster", "slots", 2),
    ("command", "count", 2),
    ("command", "docs", -2),
    ("command", "getkeys", -3),
    ("command", "help", 2),
    ("command", "info", -2),
    ("command", "list", 2),
    ("config", "get", -3),
    ("config", "help", 2),
    ("config", "resetstat", 2),
    ("config", "set", -4),
    ("memory", "help", 2),
    ("memory", "usage", -3),
    ("object", "encoding", 3),
    ("object", "freq", 3),
    ("object", "help", 2),
    ("object", "idletime", 3),
    ("object", "refcount", 3),
    ("pubsub", "channels", -2),
    ("pubsub", "help", 2),
    ("pubsub", "numpat", 2),
    ("pubsub", "numsub", -2),
    ("pubsub", "shardchannels", -2),
    ("pubsub", "shardnumsub", -2),
    ("script", "exists", -3),
    ("script", "flush", -2),
    ("script", "help", 2),
    ("script", "load", 3),
    ("xgroup", "create", -5),
    ("xgroup", "createconsumer", 5),
    ("xgroup", "delconsumer", 5),
    ("xgroup", "destroy", 4),
    ("xgroup", "help", 2),
    ("xgroup", "setid", -5),
    ("xinfo", "consumers", 4),
    ("xinfo", "groups", 3),
    ("xinfo", "help", 2),
    ("xinfo", "stream", -3),
];

/// The subcommands of a command, whose name is in lower case.
pub fn parts(name: &str) -> impl Iterator<Item = &'static str> + Clone {
    PARTS.iter().filter(move |(command, ..)| *command == name).map(|(_, part, _)| *part)
}

/// Lists the subcommands of the command in `args`.
pub fn help(args: Args, reply: &mut Reply) {
    let name = String::from_utf8_lossy(args.at(0)).to_lowercase();
    reply.array(parts(&name).count() + 1);
    let syntax = "<subcommand> [<arg> [value] [opt] ...]. Subcommands are:";
    reply.simple(&format!("{} {syntax}", name.to_uppercase()));
    parts(&name).for_each(|part| reply.simple(&part.to_uppercase()));
}
