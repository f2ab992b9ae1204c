//! `COPY table TO` of a sharded table, as `pg_dump` uses it.

use std::sync::Arc;
use std::time::Instant;

use rung_sql::sharding::Gather;
use rung_sql::{CopyFormat, CopyHeader, CopySource, Kind, SqlError};

use crate::backend::{Answer, Call};
use crate::spread::Hands;
use crate::spread::asking::internal;

const READ_BYTES: usize = 256 << 10;

impl Hands {
    /// Concatenates the shards' own output, which avoids gathering the table in memory. `None`
    /// for other statements, and for formats with a header.
    pub(in crate::spread) async fn export(
        &mut self,
        call: &Arc<Call>,
        deadline: Instant,
    ) -> Result<Option<Answer>, SqlError> {
        let Kind::Copy(command) = call.statement.kind() else { return Ok(None) };
        let (CopySource::Table { table, .. }, CopyFormat::Text | CopyFormat::Csv, CopyHeader::None) =
            (&command.source, command.format, command.header)
        else {
            return Ok(None);
        };
        let catalog = self.fresh_catalog(&call.context).await?;
        if catalog.relation(table).and_then(|it| rung_sql::sharding::key_of(it)).is_none() {
            return Ok(None);
        }
        let (table, text) = (table.clone(), call.statement.text().to_owned());
        let table = Gather { table, columns: Vec::new(), text, is_keyed: true };
        let mut parts = self.rows_of(&table, &internal(call), deadline).await?.into_iter();
        let Some(mut whole) = parts.next() else { return Ok(None) };
        for part in parts {
            let (mut offset, mut piece) = (0, Vec::new());
            while part.rows.read(offset, READ_BYTES, &mut piece)? > 0 {
                offset += piece.len() as u64;
                whole.rows.append(&std::mem::take(&mut piece), 0)?;
                tokio::task::yield_now().await;
            }
            whole.rows.append(&[], part.rows.count())?;
            whole.complete.rows += part.complete.rows;
        }
        whole.complete.tag = format!("COPY {}", whole.complete.rows);
        whole.complete.notices.clear();
        Ok(Some(whole))
    }
}
