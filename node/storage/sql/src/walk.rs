//! Walks through syntax trees.
//!
//! The parser's walk is compiled anew for every type of visitor: thousands of functions and
//! ten seconds each time. So there is one type, here, and whoever looks for something gives it
//! a function.

use std::ops::ControlFlow;

use sqlparser::ast::{
    Expr, Ident, ObjectName, Query, Select, TableFactor, Value, ValueWithSpan, Visit, VisitMut,
    Visitor, VisitorMut,
};

/// What a walk comes by.
pub(crate) enum Met<'a> {
    Query,
    QueryEnds,
    Select(&'a Select),
    /// The name of a table or a view.
    Relation(&'a ObjectName),
    Expression(&'a Expr),
}

struct Walk<'f>(&'f mut dyn FnMut(Met<'_>) -> ControlFlow<()>);

impl Visitor for Walk<'_> {
    type Break = ();

    fn pre_visit_query(&mut self, _: &Query) -> ControlFlow<()> {
        (self.0)(Met::Query)
    }

    fn post_visit_query(&mut self, _: &Query) -> ControlFlow<()> {
        (self.0)(Met::QueryEnds)
    }

    fn pre_visit_select(&mut self, select: &Select) -> ControlFlow<()> {
        (self.0)(Met::Select(select))
    }

    fn pre_visit_relation(&mut self, name: &ObjectName) -> ControlFlow<()> {
        (self.0)(Met::Relation(name))
    }

    fn pre_visit_expr(&mut self, expression: &Expr) -> ControlFlow<()> {
        (self.0)(Met::Expression(expression))
    }
}

/// Shows everything below a node, until told to stop. What holds something comes before it.
pub(crate) fn walk(
    tree: &impl Visit,
    mut see: impl FnMut(Met<'_>) -> ControlFlow<()>,
) -> ControlFlow<()> {
    tree.visit(&mut Walk(&mut see))
}

/// Shows the names of all tables and views.
pub(crate) fn relations(tree: &impl Visit, mut see: impl FnMut(&ObjectName)) {
    let _ = walk(tree, |met| {
        if let Met::Relation(name) = met {
            see(name);
        }
        ControlFlow::Continue(())
    });
}

/// Whether there is an expression like that.
pub(crate) fn has_expression(tree: &impl Visit, is_wanted: impl Fn(&Expr) -> bool) -> bool {
    let found = walk(tree, |met| match met {
        Met::Expression(expression) if is_wanted(expression) => ControlFlow::Break(()),
        _ => ControlFlow::Continue(()),
    });
    found.is_break()
}

/// A node that [`walk_mut`] can modify.
pub(crate) enum NodeMut<'a> {
    Query(&'a mut Query),
    FromItem(&'a mut TableFactor),
    Expression(&'a mut Expr),
    Identifier(&'a mut Ident),
    Value(&'a mut Value),
}

struct WalkMut<'f>(&'f mut dyn FnMut(NodeMut<'_>));

impl VisitorMut for WalkMut<'_> {
    type Break = ();

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        (self.0)(NodeMut::Query(query));
        ControlFlow::Continue(())
    }

    fn post_visit_table_factor(&mut self, item: &mut TableFactor) -> ControlFlow<()> {
        (self.0)(NodeMut::FromItem(item));
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expression: &mut Expr) -> ControlFlow<()> {
        (self.0)(NodeMut::Expression(expression));
        ControlFlow::Continue(())
    }

    fn post_visit_ident(&mut self, name: &mut Ident) -> ControlFlow<()> {
        (self.0)(NodeMut::Identifier(name));
        ControlFlow::Continue(())
    }

    fn post_visit_value(&mut self, value: &mut ValueWithSpan) -> ControlFlow<()> {
        (self.0)(NodeMut::Value(&mut value.value));
        ControlFlow::Continue(())
    }
}

/// Visits every node after its children, so a replacement is not visited again.
pub(crate) fn walk_mut(tree: &mut impl VisitMut, mut modify: impl FnMut(NodeMut<'_>)) {
    let _ = tree.visit(&mut WalkMut(&mut modify));
}
