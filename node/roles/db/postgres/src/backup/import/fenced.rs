//! The source after the switch.

use std::time::Duration;

use rung_proto::{Code, Failure};

use super::{ImportError, Source};

/// Decoding starts at the oldest WAL that the slot retains.
const DECODE_TIMEOUT: Duration = Duration::from_secs(600);

impl Source<'_> {
    /// Whether the database is read-only by default, and only one role may connect to it.
    pub async fn is_fenced(&mut self) -> Result<bool, ImportError> {
        let query = "SELECT count(DISTINCT grantee) = 1 AND min(grantee) <> 0 \
            FROM pg_database d JOIN pg_db_role_setting ON setdatabase = d.oid, aclexplode(datacl) \
            WHERE datname = current_database() AND privilege_type = 'CONNECT' AND setrole = 0 \
            AND 'default_transaction_read_only=on' = ANY (setconfig)";
        self.value(query).await
    }

    /// Fails if the slot exists, and has a change of rows that was committed after `position`.
    pub async fn check_late_writes(&mut self, position: u64) -> Result<(), ImportError> {
        self.release_slot().await?;
        // The first byte of a message is its type: insert, update, delete or truncate.
        let query = format!(
            "SET statement_timeout = 0; SELECT 1 FROM (SELECT slot_name FROM pg_replication_slots \
                 WHERE slot_name = current_setting('rung.import') AND wal_status <> 'lost' OFFSET 0) s, \
             pg_logical_slot_peek_binary_changes(slot_name, NULL, 100000, \
                 'proto_version', '1', 'publication_names', slot_name::text) \
             GROUP BY xid::text HAVING max(lsn - '0/0') > {position} \
             AND bool_or(chr(get_byte(data, 0)) IN ('I', 'U', 'D', 'T')) LIMIT 1;"
        );
        if self.session.run(&query, DECODE_TIMEOUT).await.map_err(ImportError::Source)?.is_empty() {
            return Ok(());
        }
        let failure = Failure::new(Code::DataLoss, "the source was written after the fence")
            .because("a superuser or the import's login changed rows, which the copy may lack")
            .next("stop that client and repeat its changes in the copy, then drop the slot");
        Err(ImportError::Refused(failure))
    }
}
