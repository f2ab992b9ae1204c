//! `ctl shard`.

use clap::Subcommand;

use super::ChangeOptions;

#[derive(Subcommand, Debug)]
pub enum ShardCommand {
    /// List a database's shards and how its tables are distributed
    #[command(after_help = "Examples:\n  ctl shard ls photos\n  ctl shard ls photos -o json")]
    Ls {
        /// Database name
        database: String,
    },
    /// Suggest shard keys based on the observed statements
    #[command(
        after_help = "This analyzes the most frequent statements since the nodes started. It changes\n\
        nothing.\n\n\
        Example:\n  \
        ctl shard advise photos"
    )]
    Advise {
        /// Database name
        database: String,
    },
    /// List the shard key values whose statements take the most time
    #[command(
        after_help = "For sharded databases only. Covers all nodes and about the last ten minutes.\n\n\
        Example:\n  \
        ctl shard hot photos"
    )]
    Hot {
        /// Database name
        database: String,
    },
    /// Set a table's shard key
    #[command(
        after_help = "Rows with the same key value are stored on the same shard, including rows of\n\
        other tables with the same key. To set the key in a migration, use\n  \
        COMMENT ON TABLE orders IS 'shard key: customer_id'\n\
        or, on PostgreSQL, create_distributed_table. There the key is one column, and\n\
        tables whose foreign keys include it are distributed together, and --dry-run\n\
        rehearses the change on a temporary copy of the schema.\n\n\
        Example:\n  \
        ctl shard key photos orders customer_id"
    )]
    Key {
        /// Database name
        database: String,
        /// Table name
        table: String,
        /// Key columns, separated by commas; each must be a NOT NULL integer, string or UUID
        column: String,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Make a small table a reference table, which is replicated to every shard
    #[command(after_help = "Example:\n  ctl shard reference photos countries")]
    Reference {
        /// Database name
        database: String,
        /// Table name
        table: String,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Distribute each schema of a PostgreSQL database, for apps with one per tenant
    #[command(
        after_help = "Every schema except public is stored as a whole on one shard. A new schema\n\
        stays on shard 0 until you run this again. --dry-run rehearses the change on a\n\
        temporary copy of the schema.\n\n\
        Example:\n  \
        ctl shard schemas shop"
    )]
    Schemas {
        /// Database name
        database: String,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Make the tables of a sharded PostgreSQL database ordinary again
    #[command(
        after_help = "This copies all rows to shard 0 and removes the other shards. Reads and writes\n\
        of a table wait while it is copied.\n\n\
        Example:\n  \
        ctl shard undo shop"
    )]
    Undo {
        /// Database name
        database: String,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Enable or update Citus in a PostgreSQL database, with one rolling restart
    #[command(
        after_help = "Run this before migrations that call Citus's functions. The other commands\n\
        enable Citus automatically.\n\n\
        Example:\n  \
        ctl shard enable shop"
    )]
    Enable {
        /// Database name
        database: String,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Add a shard and move rows to it while the database stays online
    #[command(
        after_help = "The new shard gets an equal share of all rows, or half of the rows of the shard\n\
        that you specify.\n\n\
        Examples:\n  \
        ctl shard split photos\n  \
        ctl shard split photos 2"
    )]
    Split {
        /// Database name
        database: String,
        /// Shard to split in half [default: take rows from all shards]
        shard: Option<u32>,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Move a shard's rows to the other shards and remove it
    #[command(after_help = "Example:\n  ctl shard merge photos 3")]
    Merge {
        /// Database name
        database: String,
        /// Shard number
        shard: u32,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Move one shard key value to a dedicated shard
    #[command(
        after_help = "Use this for a tenant that causes as much load as thousands of others.\n\n\
        Example:\n  \
        ctl shard isolate photos orders 42"
    )]
    Isolate {
        /// Database name
        database: String,
        /// A table that is sharded by the key
        table: String,
        /// Shard key value; for a composite key, the values separated by commas
        key: String,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Show which shard holds the rows of a shard key value
    #[command(after_help = "Example:\n  ctl shard locate photos orders 42")]
    Locate {
        /// Database name
        database: String,
        /// A table that is sharded by the key
        table: String,
        /// Shard key value; for a composite key, the values separated by commas
        key: String,
    },
}
