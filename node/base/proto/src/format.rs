//! Formats: which words nodes of different versions may use with each other.
//!
//! A cluster speaks one format. It is raised once every node understands the next one;
//! until then nothing that came with it is written or sent by anybody.
//!
//! | release | 0.1 | 0.2 | 0.3 | 0.4 | 0.5 | 0.6 | 0.7 | 0.8 | 0.9 |
//! | --- | --- | --- | --- | --- | --- | --- | --- | --- | --- |
//! | its last format | 1 | 7 | 13 | 17 | 18 | 19 | 20 | 21 | 22 |
//!
//! Only the replay of the control log and the readers of stored data know the formats up to
//! [`OLDEST_LIVE`]. `tests/layers.py` refuses a gate for one of them anywhere else.

/// The newest format that this program understands.
pub const FORMAT: u32 = 22;

/// The oldest format in which this program runs beside nodes of an earlier release. A cluster with
/// older data stops all its nodes for the upgrade, and then goes straight to [`FORMAT`].
pub const OLDEST_LIVE: u32 = 21;

/// The file in a data directory that prevents a raise of the format. It is a file because the
/// operator must be able to create it while an older release runs.
pub const HOLD_FILE: &str = "hold-format";

/// The HTTP header in which `ctl` announces the newest format that it understands.
pub const FORMAT_HEADER: &str = "rung-format";

/// That of whoever says nothing of it.
pub fn first_format() -> u32 {
    1
}

/// Whether it need not be said.
#[allow(clippy::trivially_copy_pass_by_ref)] // as serde wants it
pub fn is_first_format(format: &u32) -> bool {
    *format == first_format()
}
