//! The backend of the admin API, the authentication of operators, and `ctl recover`.

pub mod backend;
pub mod control_recovery;
pub mod remote_access;
