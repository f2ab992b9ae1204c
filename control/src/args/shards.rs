//! `ctl shard`.

use clap::Subcommand;

use super::ChangeOptions;

#[derive(Subcommand, Debug)]
pub enum ShardCommand {
    /// List the shards of a database, and how its tables are spread
    #[command(after_help = "Examples:\n  ctl shard ls photos\n  ctl shard ls photos -o json")]
    Ls {
        /// The database
        database: String,
    },
    /// Propose keys that suit the statements that were seen
    #[command(
        after_help = "It looks at what the nodes were asked most since they started, and changes \
        nothing.\n\nExample:\n  ctl shard advise photos"
    )]
    Advise {
        /// The database
        database: String,
    },
    /// List the keys whose statements take most time
    #[command(
        after_help = "Of a database with several shards, on all nodes, over about the last ten minutes.\n\n\
        Example:\n  ctl shard hot photos"
    )]
    Hot {
        /// The database
        database: String,
    },
    /// Spread a table by a column
    #[command(
        after_help = "Rows with the same value of the column stay together, also those of other tables \
        with the\nsame key. Migrations say it by COMMENT ON TABLE orders IS 'shard key: customer_id'.\n\n\
        Example:\n  ctl shard key photos orders customer_id"
    )]
    Key {
        /// The database
        database: String,
        /// The table
        table: String,
        /// The column, or several separated by commas: integers, strings or UUIDs that are NOT NULL
        column: String,
    },
    /// Have every shard follow a small table
    #[command(after_help = "Example:\n  ctl shard reference photos countries")]
    Reference {
        /// The database
        database: String,
        /// The table
        table: String,
    },
    /// Add a shard, and move rows there while everything goes on
    #[command(
        after_help = "The new one gets an equal part of all rows, or half of those of the shard that you \
        name.\n\nExamples:\n  ctl shard split photos\n  ctl shard split photos 2"
    )]
    Split {
        /// The database
        database: String,
        /// The shard that gives half of its rows
        shard: Option<u32>,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Move the rows of a shard to the others, and remove it
    #[command(after_help = "Example:\n  ctl shard merge photos 3")]
    Merge {
        /// The database
        database: String,
        /// The shard
        shard: u32,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Give one key a shard of its own
    #[command(after_help = "For a customer who needs as much as thousands of others.\n\n\
        Example:\n  ctl shard isolate photos orders 42")]
    Isolate {
        /// The database
        database: String,
        /// A table that is spread by the key
        table: String,
        /// The value of the key; for several columns, their values separated by commas
        key: String,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Say which shard has the rows of a key
    #[command(after_help = "Example:\n  ctl shard locate photos orders 42")]
    Locate {
        /// The database
        database: String,
        /// A table that is spread by the key
        table: String,
        /// The value of the key; for several columns, their values separated by commas
        key: String,
    },
}
