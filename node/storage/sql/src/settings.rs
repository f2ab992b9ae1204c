//! The settings that there are: what SET, SHOW and `current_setting` know.
//!
//! Every setting that is accepted is either obeyed or cannot change a result here
//! (such as how much memory a plan may use). One that is not known is an error.

/// What a value may be.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Form {
    /// Shown, never set.
    Fixed,
    Bool,
    /// A number, with an optional unit that is kept as given.
    Number,
    /// Milliseconds, with an optional unit.
    Milliseconds,
    Text,
    /// One of these words, without regard to case.
    OneOf(&'static [&'static str]),
    TimeZone,
    Encoding,
    DateStyle,
    ReadLevel,
}

/// A setting that exists.
#[derive(Debug)]
pub struct Setting {
    pub name: &'static str,
    pub default: &'static str,
    pub form: Form,
    /// Clients are told of it at the start and when it changes.
    pub reported: bool,
}

const fn known(name: &'static str, default: &'static str, form: Form) -> Setting {
    Setting { name, default, form, reported: false }
}

const fn reported(name: &'static str, default: &'static str, form: Form) -> Setting {
    Setting { name, default, form, reported: true }
}

/// The version that clients are told. They choose their queries by the number.
pub const SERVER_VERSION: &str = "15.8 (Rung)";

const ISOLATIONS: Form =
    Form::OneOf(&["read committed", "read uncommitted", "repeatable read", "serializable"]);
const PLANS: Form = Form::OneOf(&["auto", "force_generic_plan", "force_custom_plan"]);
const MESSAGE_LEVELS: Form = Form::OneOf(&[
    "debug5", "debug4", "debug3", "debug2", "debug1", "debug", "log", "notice", "warning", "error",
]);

/// In the order of SHOW ALL, which is that of the lower-case names.
pub const SETTINGS: &[Setting] = &[
    reported("application_name", "", Form::Text),
    known("array_nulls", "on", Form::OneOf(&["on"])),
    known("backslash_quote", "safe_encoding", Form::OneOf(&["safe_encoding", "on", "off"])),
    known("block_size", "8192", Form::Fixed),
    known("bytea_output", "hex", Form::OneOf(&["hex", "escape"])),
    known("check_function_bodies", "on", Form::Bool),
    reported("client_encoding", "UTF8", Form::Encoding),
    known("client_min_messages", "notice", MESSAGE_LEVELS),
    known("constraint_exclusion", "partition", Form::OneOf(&["on", "off", "partition"])),
    known("cursor_tuple_fraction", "0.1", Form::Number),
    reported("DateStyle", "ISO, MDY", Form::DateStyle),
    known("default_table_access_method", "heap", Form::OneOf(&["heap"])),
    known("default_tablespace", "", Form::OneOf(&[""])),
    known("default_text_search_config", "pg_catalog.simple", Form::Text),
    known("default_transaction_deferrable", "off", Form::Bool),
    known("default_transaction_isolation", "read committed", ISOLATIONS),
    reported("default_transaction_read_only", "off", Form::Bool),
    known("effective_cache_size", "4GB", Form::Number),
    known("enable_bitmapscan", "on", Form::Bool),
    known("enable_hashagg", "on", Form::Bool),
    known("enable_hashjoin", "on", Form::Bool),
    known("enable_indexonlyscan", "on", Form::Bool),
    known("enable_indexscan", "on", Form::Bool),
    known("enable_material", "on", Form::Bool),
    known("enable_mergejoin", "on", Form::Bool),
    known("enable_nestloop", "on", Form::Bool),
    known("enable_seqscan", "on", Form::Bool),
    known("enable_sort", "on", Form::Bool),
    known("escape_string_warning", "on", Form::Bool),
    known("extra_float_digits", "1", Form::Number),
    known("from_collapse_limit", "8", Form::Number),
    known("geqo", "on", Form::Bool),
    known("idle_in_transaction_session_timeout", "0", Form::Milliseconds),
    known("idle_session_timeout", "0", Form::Milliseconds),
    reported("in_hot_standby", "off", Form::Fixed),
    reported("integer_datetimes", "on", Form::Fixed),
    reported("IntervalStyle", "postgres", Form::OneOf(&["postgres", "iso_8601"])),
    reported("is_superuser", "off", Form::Fixed),
    known("jit", "off", Form::Bool),
    known("join_collapse_limit", "8", Form::Number),
    known("lc_collate", "C.UTF-8", Form::Fixed),
    known("lc_ctype", "C.UTF-8", Form::Fixed),
    known("lc_messages", "C", Form::OneOf(&["C", "C.UTF-8", "en_US.UTF-8"])),
    known("lc_monetary", "C", Form::OneOf(&["C", "C.UTF-8", "en_US.UTF-8"])),
    known("lc_numeric", "C", Form::OneOf(&["C", "C.UTF-8", "en_US.UTF-8"])),
    known("lc_time", "C", Form::OneOf(&["C", "C.UTF-8", "en_US.UTF-8"])),
    known("lock_timeout", "0", Form::Milliseconds),
    known("maintenance_work_mem", "64MB", Form::Number),
    known("max_identifier_length", "63", Form::Fixed),
    known("max_index_keys", "32", Form::Fixed),
    known("max_parallel_workers", "8", Form::Number),
    known("max_parallel_workers_per_gather", "0", Form::Number),
    known("plan_cache_mode", "auto", PLANS),
    known("quote_all_identifiers", "off", Form::Bool),
    known("random_page_cost", "4", Form::Number),
    known("role", "none", Form::Fixed),
    known("row_security", "on", Form::Bool),
    known("rung.optimistic", "on", Form::Bool),
    known("rung.read", "current", Form::ReadLevel),
    known("rung.role", "primary", Form::OneOf(&["primary", "replica"])),
    known("rung.token", "", Form::Text),
    known("search_path", "\"$user\", public", Form::Text),
    known("seq_page_cost", "1", Form::Number),
    reported("server_encoding", "UTF8", Form::Fixed),
    reported("server_version", SERVER_VERSION, Form::Fixed),
    known("server_version_num", "150008", Form::Fixed),
    reported("session_authorization", "", Form::Fixed),
    known("session_replication_role", "origin", Form::OneOf(&["origin", "local"])),
    reported("standard_conforming_strings", "on", Form::OneOf(&["on", "true", "1"])),
    known("statement_timeout", "0", Form::Milliseconds),
    known("synchronize_seqscans", "on", Form::Bool),
    known(
        "synchronous_commit",
        "on",
        Form::OneOf(&["on", "off", "local", "remote_write", "remote_apply"]),
    ),
    known("tcp_keepalives_count", "0", Form::Number),
    known("tcp_keepalives_idle", "0", Form::Number),
    known("tcp_keepalives_interval", "0", Form::Number),
    known("temp_buffers", "8MB", Form::Number),
    reported("TimeZone", "UTC", Form::TimeZone),
    known("transaction_deferrable", "off", Form::Bool),
    known("transaction_isolation", "read committed", ISOLATIONS),
    known("transaction_read_only", "off", Form::Bool),
    known("transaction_timeout", "0", Form::OneOf(&["0"])),
    known("wal_level", "logical", Form::Fixed),
    known("work_mem", "4MB", Form::Number),
    known("xmloption", "content", Form::OneOf(&["content", "document"])),
];

/// A setting by its name, in any case.
pub fn find(name: &str) -> Option<&'static Setting> {
    SETTINGS.iter().find(|setting| setting.name.eq_ignore_ascii_case(name))
}
