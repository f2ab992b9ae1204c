//! Functions that explain the catalog.

use rusqlite::Connection;
use rusqlite::functions::{Context as Call, FunctionFlags};
use rusqlite::types::{Value, ValueRef};

use super::objects::indexes_of;
use super::oid_names::name_of_oid;
use super::{System, definitions, privileges, qualified, relations, types};
use crate::catalog::oids::{find_relation, map_array, name_parts, relation_oid, resolve_names};
use crate::catalog::split_key;
use crate::catalog::{missing_column, missing_relation};
use crate::functions::raise;
use crate::parse::names::quote_if_needed;
use crate::{Catalog, PgType, RelationKind, SqlError, SqlState, modifier_text};

type Outcome = Result<Value, SqlError>;
type Function = (&'static str, i32, fn(&Call<'_>, &System) -> Outcome);

const CALLS: &[Function] = &[
    ("rung_format_type", 2, |call, _| Ok(format_type(integer(call, 0), integer(call, 1)))),
    ("rung_index_definition", 3, index_definition),
    ("rung_constraint_definition", 2, constraint_definition),
    ("rung_expression_definition", 1, expression_definition),
    ("rung_default_privileges", 2, |call, system| {
        let owner = role_name(integer(call, 1), system);
        text(call, 0)
            .zip(owner)
            .map_or(Ok(Value::Null), |(kind, owner)| privileges::default(kind, &owner))
    }),
    ("rung_view_definition", 1, view_definition),
    ("rung_function_arguments", 1, |call, _| {
        Ok(super::types::function_text(integer(call, 0), true))
    }),
    ("rung_function_result", 1, |call, _| Ok(super::types::function_text(integer(call, 0), false))),
    ("rung_serial_sequence", 2, serial_sequence),
    ("rung_user_name", 1, |call, system| Ok(role_name(integer(call, 0), system).into())),
    ("rung_is_visible", 1, is_visible),
    ("rung_description", 3, description),
    ("rung_to_regclass", 2, to_regclass),
    ("rung_regclass_text", 1, regclass_text),
    ("rung_names_of_oids", 2, |call, system| map_elements(call, system, name_of_oid)),
    ("rung_oids_of_names", 2, |call, system| map_elements(call, system, resolve_names)),
    ("rung_to_regtype", 2, to_regtype),
    ("rung_to_regproc", 2, to_regproc),
    ("rung_regproc_text", 1, |call, _| {
        Ok(integer(call, 0).map_or(Value::Null, |oid| Value::Text(types::function_name(oid))))
    }),
    ("rung_to_regnamespace", 2, to_regnamespace),
    ("rung_schema_name", 1, |call, _| Ok(integer(call, 0).map_or(Value::Null, super::schema_name))),
    ("rung_regtype_text", 1, |call, _| match integer(call, 0) {
        Some(0) => Ok(Value::Text("-".to_owned())),
        oid => Ok(format_type(oid, None)),
    }),
    ("rung_has_privilege", 2, has_privilege),
    ("rung_size_pretty", 1, |call, _| {
        Ok(integer(call, 0).map_or(Value::Null, |bytes| Value::Text(pretty_size(bytes))))
    }),
];

pub(super) fn register(connection: &Connection, system: &System) -> rusqlite::Result<()> {
    let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_INNOCUOUS;
    for (name, arity, run) in CALLS {
        let (own, run) = (system.clone(), *run);
        connection.create_scalar_function(*name, *arity, flags, move |call| {
            run(call, &own).map_err(raise)
        })?;
    }
    super::sizes::register(connection, system)
}

pub(super) fn integer(call: &Call<'_>, index: usize) -> Option<i64> {
    match call.get_raw(index) {
        ValueRef::Integer(value) => Some(value),
        _ => None,
    }
}

fn text<'a>(call: &'a Call<'_>, index: usize) -> Option<&'a str> {
    call.get_raw(index).as_str().ok()
}

/// Bytes in the greatest unit in which they are ten or more, rounded.
fn pretty_size(bytes: i64) -> String {
    const LIMIT: u64 = 10 * 1024;
    let sign = if bytes < 0 { "-" } else { "" };
    let mut size = bytes.unsigned_abs();
    if size < LIMIT {
        return format!("{sign}{size} bytes");
    }
    // One bit more than is shown, to round by.
    size >>= 9;
    for unit in ["kB", "MB", "GB", "TB"] {
        if size < 2 * LIMIT - 1 {
            return format!("{sign}{} {unit}", size.div_ceil(2));
        }
        size >>= 10;
    }
    format!("{sign}{} PB", size.div_ceil(2))
}

fn format_type(oid: Option<i64>, modifier: Option<i64>) -> Value {
    let Some(oid) = oid else { return Value::Null };
    let found = u32::try_from(oid).ok().and_then(PgType::from_oid);
    let modifier = modifier.map(|modifier| i32::try_from(modifier).unwrap_or(-1));
    Value::Text(match found {
        None if oid == 0 => "-".to_owned(),
        None => "???".to_owned(),
        Some(data_type) => match modifier {
            Some(modifier) => type_text(&data_type, modifier),
            None => data_type.name().to_string(),
        },
    })
}

/// `timestamp(3) with time zone`: the modifier stands after the first word.
pub(crate) fn type_text(data_type: &PgType, modifier: i32) -> String {
    let name = data_type.name();
    let suffix = modifier_text(data_type, modifier).unwrap_or_default();
    match name.find([' ', '[']) {
        // `character` without a length would mean `character(1)`.
        _ if suffix.is_empty() && name.trim_end_matches("[]") == "character" => {
            name.replace("character", "bpchar")
        }
        Some(place) if !suffix.is_empty() && !name.starts_with("character varying") => {
            format!("{}{suffix}{}", &name[..place], &name[place..])
        }
        _ if name.ends_with("[]") => format!("{}{suffix}[]", name.trim_end_matches("[]")),
        _ => format!("{name}{suffix}"),
    }
}

fn index_definition(call: &Call<'_>, system: &System) -> Outcome {
    let catalog = system.catalog();
    let (oid, column) = (integer(call, 0), integer(call, 1).unwrap_or(0));
    let pretty = integer(call, 2) == Some(1);
    for relation in catalog.relations.values() {
        for index in indexes_of(relation) {
            if Some(i64::from(index.oid)) != oid {
                continue;
            }
            if column == 0 {
                return Ok(Value::Text(definitions::index(relation, &index, pretty)));
            }
            let keys = index.attributes(relation);
            let key = usize::try_from(column - 1).ok().and_then(|place| keys.get(place));
            return Ok(Value::Text(key.map_or("", |key| split_key(key).0).to_owned()));
        }
    }
    Ok(Value::Null)
}

fn constraint_definition(call: &Call<'_>, system: &System) -> Outcome {
    let catalog = system.catalog();
    let (oid, pretty) = (integer(call, 0), integer(call, 1) == Some(1));
    let found = catalog.relations.values().find_map(|table| {
        Some((table, table.constraints.iter().find(|it| Some(i64::from(it.oid)) == oid)?))
    });
    let Some((table, found)) = found else { return Ok(Value::Null) };
    let text = |schema| definitions::constraint(table, found, pretty, schema);
    Ok(Value::Text(match needs_schema(system) {
        true => qualified::expression(&text("public."), &catalog)?,
        false => text(""),
    }))
}

/// Whether the session finds the database's objects only by qualified names.
fn needs_schema(system: &System) -> bool {
    !system.session.lock().searches("public")
}

fn expression_definition(call: &Call<'_>, system: &System) -> Outcome {
    let Some(text) = text(call, 0) else { return Ok(Value::Null) };
    Ok(Value::Text(match needs_schema(system) {
        true => qualified::operand(text, &system.catalog())?,
        false => text.to_owned(),
    }))
}

fn view_definition(call: &Call<'_>, system: &System) -> Outcome {
    let (catalog, oid) = (system.catalog(), integer(call, 0));
    let mut views = catalog.relations.values().filter(|r| r.kind == RelationKind::View);
    let found = views.find(|view| Some(i64::from(view.oid)) == oid);
    let Some(view) = found else { return Ok(Value::Null) };
    Ok(Value::Text(match needs_schema(system) {
        true => format!(" {};", qualified::view(view, &catalog)?),
        false => definitions::view(view),
    }))
}

/// The table is named as in a statement, the column as it is.
fn serial_sequence(call: &Call<'_>, system: &System) -> Outcome {
    let (Some(table), Some(column)) = (text(call, 0), text(call, 1)) else {
        return Ok(Value::Null);
    };
    let catalog = system.catalog();
    let oid = find_relation(&catalog, table)?;
    let relation = catalog
        .relations
        .values()
        .find(|r| Some(r.oid) == oid)
        .ok_or_else(|| missing_relation(table))?;
    let column = relation.column(column).ok_or_else(|| missing_column(column, &relation.name))?;
    let owner = (relation.name.clone(), column.name.clone());
    let mut sequences = catalog.sequences.values();
    let owned = sequences.find(|sequence| sequence.owned_by.as_ref() == Some(&owner));
    Ok(owned.map_or(Value::Null, |sequence| {
        Value::Text(format!("public.{}", quote_if_needed(&sequence.name)))
    }))
}

fn role_name(oid: Option<i64>, system: &System) -> Option<String> {
    Some(match oid? {
        oid if oid == i64::from(super::OWNER) => system.session.lock().user.to_string(),
        oid if oid == i64::from(super::DATABASE_OWNER) => "pg_database_owner".to_owned(),
        oid => format!("unknown (OID={oid})"),
    })
}

/// Whether a relation is found by its name alone.
fn is_visible(call: &Call<'_>, system: &System) -> Outcome {
    let Some(oid) = integer(call, 0) else { return Ok(Value::Null) };
    let schema = match schema_of(&system.catalog(), oid) {
        Some(schema) => schema,
        None => return Ok(Value::Null),
    };
    let visible = system.session.lock().searches(schema);
    Ok(Value::Integer(visible.into()))
}

fn schema_of(catalog: &Catalog, oid: i64) -> Option<&'static str> {
    match name_of(catalog, oid) {
        Some(_) => Some("public"),
        None => relations::all()
            .iter()
            .find(|system| i64::from(system.relation.oid) == oid)
            .map(|system| system.schema),
    }
}

/// The name of a table, view, index or sequence of the database.
fn name_of(catalog: &Catalog, oid: i64) -> Option<String> {
    let same = |other: u32| i64::from(other) == oid;
    for relation in catalog.relations.values() {
        if same(relation.oid) {
            return Some(relation.name.clone());
        }
        if let Some(index) = indexes_of(relation).iter().find(|index| same(index.oid)) {
            return Some(index.name.to_owned());
        }
    }
    catalog.sequences.values().find(|sequence| same(sequence.oid)).map(|s| s.name.clone())
}

fn description(call: &Call<'_>, system: &System) -> Outcome {
    let (Some(oid), Some(column)) = (integer(call, 0), integer(call, 1)) else {
        return Ok(Value::Null);
    };
    let catalog = system.catalog();
    let comment = match text(call, 2) {
        Some("pg_class") => {
            catalog.relations.values().find(|relation| i64::from(relation.oid) == oid).and_then(
                |relation| match column {
                    0 => relation.comment.clone(),
                    number => relation
                        .columns
                        .iter()
                        .find(|column| i64::from(column.number) == number)
                        .and_then(|column| column.comment.clone()),
                },
            )
        }
        Some("pg_namespace") if oid == i64::from(super::PUBLIC) => {
            Some("standard public schema".to_owned())
        }
        _ => None,
    };
    Ok(comment.map_or(Value::Null, Value::Text))
}

/// A text as the oid of a relation; if there is none it is an error (second argument
/// 1) or null.
fn to_regclass(call: &Call<'_>, system: &System) -> Outcome {
    let Some(name) = text(call, 0) else { return Ok(Value::Null) };
    match relation_oid(&system.catalog(), name) {
        Err(error) if integer(call, 1) == Some(0) && error.state == SqlState::UNDEFINED_TABLE => {
            Ok(Value::Null)
        }
        found => found.map(|oid| Value::Integer(oid.into())),
    }
}

fn regclass_text(call: &Call<'_>, system: &System) -> Outcome {
    let Some(oid) = integer(call, 0) else { return Ok(Value::Null) };
    Ok(Value::Text(relation_text(&system.catalog(), oid)))
}

/// The arguments are an array and the name of an OID alias.
fn map_elements(
    call: &Call<'_>,
    system: &System,
    convert: fn(Value, &PgType, &Catalog) -> Outcome,
) -> Outcome {
    let (alias, catalog) = (text(call, 1).and_then(PgType::from_name), system.catalog());
    let Some((stored, alias)) = text(call, 0).zip(alias) else { return Ok(Value::Null) };
    map_array(stored, |item| convert(item, &alias, &catalog))
}

/// What is shown for the oid of a relation.
fn relation_text(catalog: &Catalog, oid: i64) -> String {
    if oid == 0 {
        return "-".to_owned();
    }
    if let Some(name) = name_of(catalog, oid) {
        return quote_if_needed(&name);
    }
    let mut all = relations::all().iter();
    match all.find(|system| i64::from(system.relation.oid) == oid) {
        Some(system) if system.schema == "pg_catalog" => system.name.to_owned(),
        Some(system) => format!("{}.{}", system.schema, system.name),
        None => oid.to_string(),
    }
}

/// What a client is shown in place of an oid, for types whose values are names.
pub(crate) fn name_shown(catalog: &Catalog, data_type: &PgType, oid: i64) -> Option<String> {
    match data_type {
        PgType::Regclass => Some(relation_text(catalog, oid)),
        PgType::Regtype => match format_type(Some(oid), None) {
            Value::Text(name) => Some(name),
            _ => None,
        },
        PgType::Regproc => Some(types::function_name(oid)),
        PgType::Regnamespace => match super::schema_name(oid) {
            Value::Text(name) => Some(name),
            _ => None,
        },
        _ => None,
    }
}

/// The oid that a text says, or the last part of the name that it is.
fn oid_or_name(text: &str) -> Result<Result<Value, String>, SqlError> {
    match text.trim().parse::<u32>() {
        Ok(oid) => Ok(Ok(Value::Integer(oid.into()))),
        Err(_) if text == "-" => Ok(Ok(Value::Integer(0))),
        Err(_) => Ok(Err(name_parts(text)?.pop().unwrap_or_default())),
    }
}

fn to_regproc(call: &Call<'_>, _: &System) -> Outcome {
    let Some(name) = text(call, 0) else { return Ok(Value::Null) };
    let name = name.split_once('(').map_or(name, |(name, _)| name);
    let name = match oid_or_name(name)? {
        Ok(oid) => return Ok(oid),
        Err(name) => name,
    };
    match types::function_oid(&name) {
        Ok(oid) => Ok(Value::Integer(oid.into())),
        Err(error) if integer(call, 1) == Some(1) => Err(error),
        Err(_) => Ok(Value::Null),
    }
}

fn to_regnamespace(call: &Call<'_>, _: &System) -> Outcome {
    let Some(name) = text(call, 0) else { return Ok(Value::Null) };
    let name = match oid_or_name(name)? {
        Ok(oid) => return Ok(oid),
        Err(name) => name,
    };
    let known = [super::PG_CATALOG, super::PUBLIC, super::INFORMATION_SCHEMA];
    let is_meant = |oid: &u32| super::schema_name((*oid).into()) == Value::Text(name.clone());
    match known.into_iter().find(is_meant) {
        Some(oid) => Ok(Value::Integer(oid.into())),
        None if integer(call, 1) == Some(1) => Err(SqlError::new(
            SqlState::INVALID_SCHEMA_NAME,
            format!("schema \"{name}\" does not exist"),
        )),
        None => Ok(Value::Null),
    }
}

fn to_regtype(call: &Call<'_>, _: &System) -> Outcome {
    let Some(name) = text(call, 0) else { return Ok(Value::Null) };
    if name == "-" {
        return Ok(Value::Integer(0));
    }
    if let Ok(oid) = name.trim().parse::<u32>() {
        return Ok(Value::Integer(oid.into()));
    }
    let parsed =
        crate::parse::parse_type(name).and_then(|parsed| crate::analyze::type_use(&parsed));
    match parsed {
        Ok(found) => Ok(Value::Integer(found.base.oid().into())),
        Err(error) if integer(call, 1) == Some(1) => Err(error),
        Err(_) => Ok(Value::Null),
    }
}

/// The database's user may do everything with what there is.
fn has_privilege(call: &Call<'_>, system: &System) -> Outcome {
    let catalog = system.catalog();
    let found = match (text(call, 0), integer(call, 0)) {
        (Some(name), _) => match find_relation(&catalog, name)? {
            Some(oid) => i64::from(oid),
            None => {
                return Err(missing_relation(name));
            }
        },
        (None, Some(oid)) => oid,
        (None, None) => return Ok(Value::Null),
    };
    let wanted = text(call, 1).unwrap_or_default().to_lowercase();
    Ok(match schema_of(&catalog, found) {
        None => Value::Null,
        Some("public") => Value::Integer(1),
        Some(_) => Value::Integer((wanted.trim() == "select").into()),
    })
}
