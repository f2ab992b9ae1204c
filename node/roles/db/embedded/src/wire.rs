//! Translates between the messages of a connection and the calls of its session.

mod connection;
mod copy;
mod engine_switch;
mod extended;

use bytes::{BufMut, BytesMut};
use rung_db_wire::encode::{message, put_text};
use rung_proto::trace::TraceId;
use rung_sql::{ResultColumn, SqlError, Statement};

pub use connection::admit;

/// Parses what a client says. A comment that names a trace is taken off first, and noted: with
/// it no two texts are the same, and each would be parsed anew.
fn parse(text: &str) -> Result<Vec<Statement>, SqlError> {
    match TraceId::of_statement(text) {
        None => rung_sql::parse(text),
        Some((trace, text)) => {
            let statements = rung_sql::parse(text)?;
            Ok(statements.into_iter().map(|statement| statement.noted(trace.number())).collect())
        }
    }
}

fn row_description(out: &mut BytesMut, columns: &[ResultColumn]) {
    message(out, b'T', |out| {
        out.put_i16(columns.len() as i16);
        for column in columns {
            put_text(out, &column.name);
            out.put_u32(column.table_oid);
            out.put_i16(column.column_number);
            out.put_u32(column.data_type.oid());
            out.put_i16(column.data_type.base.length());
            // Those below -1 are our own.
            out.put_i32(column.data_type.modifier.max(-1));
            out.put_i16(column.format);
        }
    });
}
