//! Name resolution: the variable that a column name refers to.

use std::borrow::Cow;

use sqlparser::ast::Expr;

use super::facts::Variable;
use super::folded;
use crate::PgType;
use crate::sharding::constants::Family;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Name<'c> {
    Known(Cow<'c, str>),
    /// One column that may have any name, as an expression without an alias.
    Unknown,
    /// Any number of such columns, as those of a function in FROM.
    Many,
}

/// A column of a table reference or of a subquery.
#[derive(Clone, Debug)]
pub(super) struct Field<'c> {
    pub name: Name<'c>,
    pub variable: Variable,
    /// `None` where the type is not known.
    pub base: Option<PgType>,
    pub is_nullable: bool,
}

impl Field<'_> {
    pub fn is_named(&self, name: &str) -> bool {
        matches!(&self.name, Name::Known(own) if own == name)
    }

    pub fn family(&self) -> Option<Family> {
        self.base.as_ref().and_then(Family::of)
    }

    /// Whether `=` between the two columns implies equal stored values.
    pub fn is_comparable_to(&self, other: &Self) -> bool {
        self.family().is_some() && self.family() == other.family()
    }
}

/// Whether all names are known.
pub(super) fn is_closed(fields: &[Field<'_>]) -> bool {
    fields.iter().all(|field| matches!(field.name, Name::Known(_)))
}

/// The field at a position, if the fields before it can be counted.
pub(super) fn field_at<'f, 'c>(fields: &'f [Field<'c>], position: usize) -> Option<&'f Field<'c>> {
    fields.iter().take_while(|field| field.name != Name::Many).nth(position)
}

/// What a FROM clause provides.
#[derive(Default)]
pub(super) struct Sources<'c> {
    /// By alias or table name.
    pub relations: Vec<(String, Vec<Field<'c>>)>,
    /// What unqualified names and `*` see.
    pub visible: Vec<Field<'c>>,
}

impl<'c> Sources<'c> {
    pub fn one(name: String, fields: Vec<Field<'c>>) -> Self {
        Self { visible: fields.clone(), relations: vec![(name, fields)] }
    }

    pub fn named(&self, name: &str) -> Option<&[Field<'c>]> {
        self.relations.iter().find(|(own, _)| own == name).map(|(_, fields)| &fields[..])
    }

    /// An outer join may pad these columns with NULLs.
    pub fn make_nullable(&mut self) {
        let qualified = self.relations.iter_mut().flat_map(|(_, fields)| fields);
        qualified.chain(&mut self.visible).for_each(|field| field.is_nullable = true);
    }
}

/// The names that an expression sees: those of its query, then those of the enclosing ones.
#[derive(Clone, Copy)]
pub(super) struct Scope<'s, 'c> {
    pub sources: &'s Sources<'c>,
    pub parent: Option<&'s Scope<'s, 'c>>,
}

impl<'s, 'c> Scope<'s, 'c> {
    /// The column that an expression is, if that is certain.
    pub fn field(&self, expression: &Expr) -> Option<&'s Field<'c>> {
        match expression {
            Expr::Nested(inner) => self.field(inner),
            Expr::Identifier(name) => self.unqualified(&folded(name)),
            Expr::CompoundIdentifier(parts) => {
                let [.., relation, name] = &parts[..] else { return None };
                let name = folded(name);
                self.relation(&folded(relation))?.iter().find(|field| field.is_named(&name))
            }
            _ => None,
        }
    }

    // A name that two columns of one query have is an error, so the first match is the only one.
    fn unqualified(&self, name: &str) -> Option<&'s Field<'c>> {
        let visible = &self.sources.visible;
        let own = visible.iter().find(|field| field.is_named(name));
        own.or_else(|| self.parent.filter(|_| is_closed(visible))?.unqualified(name))
    }

    fn relation(&self, name: &str) -> Option<&'s [Field<'c>]> {
        self.sources.named(name).or_else(|| self.parent?.relation(name))
    }
}
