//! The endpoints of the admin API, each declared once with its method, path, right and types.
//!
//! A declaration is a type that implements [`Endpoint`], with a field for each parameter of its
//! path. A client sends a value of that type. A handler matches on the [`Group`] that it serves,
//! and the operator port checks the [`Route`].

mod declarations;
#[cfg(test)]
mod tests;

use std::marker::PhantomData;

pub use declarations::*;

/// What precedes the path of every endpoint.
pub const PREFIX: &str = "/api/v1/";

/// The parameters that name what a right or an audit entry applies to.
const SUBJECTS: [&str; 4] = ["{app}", "{database}", "{run}", "{token}"];

/// The right that an operator needs for an endpoint. The Unix socket has every right.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Need {
    /// A viewer, a deployer or an admin.
    AnyRole,
    /// A viewer, an admin, or the deployer of the app in the path.
    Inspect,
    /// A viewer or an admin.
    InspectAll,
    /// `Inspect` for the app in the query, or `InspectAll` without one.
    InspectQuery,
    /// An admin, or the deployer of the app in the path.
    Operate,
    /// An admin, or a deployer with a pattern for the name in the path.
    Preview,
    /// `Operate`, for the app of the run in the path.
    OperateRun,
    /// An admin or any deployer.
    AnyApp,
    Admin,
    /// No token.
    Local,
}

/// The parts of a response that quote apps, which the operator port masks or withholds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Redaction {
    /// It quotes nothing, or everyone with the endpoint's right may read all of it.
    Plain,
    Status,
    Top,
    /// Limited to the databases of the operator's apps.
    DatabaseTop,
    Operation,
    Operations,
    Findings,
    CronJobs,
    Runs,
    LogLine,
    LogRecord,
}

/// How long a client waits, and what a lost response means.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Effect {
    /// Nothing has changed.
    Read,
    /// The outcome is unknown.
    Change,
    /// The same, and it may take as long as copying a database.
    LongChange,
}

/// The part of a declaration that is data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Route {
    pub method: &'static str,
    /// The path below [`PREFIX`]. `{name}` is any segment, `{a|b}` one of those listed, and `...`
    /// one or more. `databases` is an alias of `roles/db`.
    pub path: &'static str,
    pub need: Need,
    pub redaction: Redaction,
    pub effect: Effect,
    /// The entry for the audit log, with `{}` for the subject. The leader checks the token again
    /// before it writes the entry. Changes have their own check and entry.
    pub audit: Option<&'static str>,
}

impl Route {
    /// The route of a request, by the decoded segments of its path, and its subject: the app,
    /// database, run or token that the path names.
    pub fn find<'a>(method: &str, path: &[&'a str]) -> Option<(&'static Self, Option<&'a str>)> {
        ROUTES.iter().filter(|route| route.method == method).find_map(|route| {
            let subject = route.capture(path)?.into_iter().find(|it| SUBJECTS.contains(&it.0));
            Some((route, subject.map(|(_, value)| value)))
        })
    }

    /// If the path matches, its parameters with their values.
    pub fn capture<'a>(&self, path: &[&'a str]) -> Option<Vec<(&'static str, &'a str)>> {
        let (mut segments, mut values) = (without_alias(path).into_iter(), Vec::new());
        for pattern in without_alias(&Vec::from_iter(self.path.split('/'))) {
            let segment = segments.next()?;
            let is_listed = || pattern.trim_matches(['{', '}']).split('|').any(|it| it == segment);
            match pattern {
                "..." => return Some(values),
                _ if pattern.contains('|') && !is_listed() => return None,
                _ if pattern.starts_with('{') => values.push((pattern, segment)),
                _ if pattern != segment => return None,
                _ => {}
            }
        }
        segments.next().is_none().then_some(values)
    }

    fn fill(&self, values: &[&String]) -> Vec<String> {
        let mut values = values.iter().map(|value| value.as_str());
        let patterns = self.path.split('/').filter(|pattern| *pattern != "...");
        let segments =
            patterns.map(|it| if it.starts_with('{') { values.next() } else { Some(it) });
        segments.flatten().map(str::to_owned).collect()
    }
}

/// Replaces a leading `databases` by `roles/db`.
pub fn without_alias<'a>(path: &[&'a str]) -> Vec<&'a str> {
    match path {
        ["databases", rest @ ..] => [&["roles", "db"], rest].concat(),
        _ => path.to_vec(),
    }
}

/// An endpoint, with the values of its path's parameters.
pub trait Endpoint: Sized {
    /// The JSON body, or `()` if there is none.
    type Request;
    /// The JSON response, or each line of a stream.
    type Response;
    const ROUTE: Route;

    /// The path, without percent-encoding.
    fn segments(&self) -> Vec<String>;

    /// The encoded query, without `?`.
    fn query(&self) -> String {
        String::new()
    }

    fn with_query(self, query: String) -> Extended<Self> {
        Extended(self.segments(), query, PhantomData)
    }

    /// Adds the segments for which the path has `...`.
    fn with_segments(self, more: &[String]) -> Extended<Self> {
        Extended([&self.segments()[..], more].concat(), self.query(), PhantomData)
    }
}

/// An endpoint with a query or with further segments.
#[derive(Clone, Debug)]
pub struct Extended<E>(Vec<String>, String, PhantomData<E>);

impl<E: Endpoint> Endpoint for Extended<E> {
    type Request = E::Request;
    type Response = E::Response;
    const ROUTE: Route = E::ROUTE;

    fn segments(&self) -> Vec<String> {
        self.0.clone()
    }

    fn query(&self) -> String {
        self.1.clone()
    }
}

/// In place of a body that is not JSON: a file, or an upgraded connection.
#[derive(Debug)]
pub enum Raw {}

/// The endpoints of one handler, as an enum. An endpoint that it omits does not compile.
pub trait Group: Sized {
    fn find(method: &str, path: &[&str]) -> Option<Self>;
}

macro_rules! declare {
    ($(#[doc = $title:literal] $group:ident {$(
        $(#[doc = $doc:literal])+
        $name:ident $(($($field:ident),+))?: $request:ty => $response:ty = $route:expr;
    )+})+) => {
        $(
            #[doc = $title]
            #[derive(Clone, Debug)]
            pub enum $group { $($name($name)),+ }

            impl Group for $group {
                fn find(method: &str, path: &[&str]) -> Option<Self> {
                    $(if method == $name::ROUTE.method
                        && let Some([$($($field),+)?]) = $name::ROUTE.capture(path).as_deref()
                    {
                        return Some(Self::$name($name $({ $($field: $field.1.into()),+ })?));
                    })+
                    None
                }
            }

            $(
                declare!(@type $(#[doc = $doc])+ $name $($($field)+)?);

                impl Endpoint for $name {
                    type Request = $request;
                    type Response = $response;
                    const ROUTE: Route = $route;

                    fn segments(&self) -> Vec<String> {
                        Self::ROUTE.fill(&[$($(&self.$field),+)?])
                    }
                }
            )+
        )+

        /// Every endpoint. The first that matches a request applies.
        pub static ROUTES: &[Route] = &[$($($name::ROUTE),+),+];

        #[cfg(test)]
        pub(super) const SECTIONS: &[(&str, &[super::tests::Entry])] = &[$(($title, &[$(
            super::tests::Entry {
                route: $name::ROUTE,
                description: concat!($($doc),+),
                fields: &[$($(stringify!($field)),+)?],
                types: [stringify!($request), stringify!($response)],
            }
        ),+])),+];
    };
    (@type $(#[$doc:meta])+ $name:ident) => {
        $(#[$doc])+
        #[derive(Clone, Debug)]
        pub struct $name;
    };
    (@type $(#[$doc:meta])+ $name:ident $($field:ident)+) => {
        $(#[$doc])+
        #[derive(Clone, Debug)]
        pub struct $name { $(pub $field: String),+ }

        impl $name {
            pub fn new($($field: impl ToString),+) -> Self {
                Self { $($field: $field.to_string()),+ }
            }
        }
    };
}
use declare;
