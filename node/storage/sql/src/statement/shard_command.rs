//! The internal commands for shards.

/// `RUNG SHARD ...`
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum ShardCommand {
    /// The schema, as another shard takes it over.
    Schema,
    /// A [`ShareReport`](crate::sharding::ShareReport).
    Share,
    /// Changes of the schema after that one, a row each.
    Changes { after: i64 },
    /// Makes the file a shard. All but the first one get their schema.
    Begin { shard: u16, schema: Option<String> },
    /// Packs the rows of slots for another shard, and gives the slots up.
    Give { first: u16, last: u16, to: u16 },
    /// The rows that have left with these slots.
    Parcel { first: u16 },
    /// Takes slots over, with the rows in `$1`.
    Take { first: u16, last: u16, changes: Option<i64> },
    /// The rows have arrived, those of the parcel that begins with `$1`.
    Sent { first: u16 },
    /// All rows of a reference table.
    Rows { table: String },
    /// Makes the rows of a reference table those in `$1`.
    Replace,
    /// Executes the [`Request`](crate::sharding::coordination::Request) in `$1`.
    Request { reads: bool },
}

impl ShardCommand {
    pub fn reads(&self) -> bool {
        use ShardCommand as C;
        matches!(
            self,
            C::Schema
                | C::Share
                | C::Changes { .. }
                | C::Parcel { .. }
                | C::Rows { .. }
                | C::Request { reads: true }
        )
    }

    /// Whether the schema changes.
    pub fn is_schema(&self) -> bool {
        matches!(self, ShardCommand::Begin { .. })
    }
}
