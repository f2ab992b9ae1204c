//! Which role of this server takes the place of each role in a dump.

use std::collections::{BTreeMap, BTreeSet};

use rung_api::DatabaseRole;

use super::mentions::{Survey, Usage, mentions};
use crate::Problem;
use crate::server::roles::{execute_each, grants, hex, summary};
use crate::server::sql::quoted;

/// What a restore does about the roles that its dump names.
#[derive(Clone, Debug)]
pub enum DumpRoles {
    /// Only roles that the database already has keep their objects and privileges.
    Existing,
    /// The others are created without a login. The list has the source's roles, if they are known,
    /// for their memberships and inheritance.
    Keep(Vec<DatabaseRole>),
}

#[derive(Debug)]
pub struct Mapping {
    database: String,
    /// The roles that the dump names, by their names in it.
    named: BTreeSet<String>,
    pub renamed: BTreeMap<String, String>,
    /// The database's further roles during the load. The existing ones come first.
    pub roles: Vec<DatabaseRole>,
    existing: usize,
    /// The roles of the dump whose restrictions no longer apply to anyone.
    pub lost: BTreeSet<String>,
}

impl Mapping {
    pub fn new(
        survey: Survey,
        database: &str,
        roles: Vec<DatabaseRole>,
        wanted: DumpRoles,
    ) -> Result<Self, Problem> {
        let Survey { main_owner, roles: named, .. } = survey;
        let (existing, (renamed, lost)) = (roles.len(), Default::default());
        let mut this =
            Self { database: database.to_owned(), named, renamed, roles, existing, lost };
        // Then a role that is named like this database was a restricted one at the source.
        let is_foreign = main_owner != database && !this.has(&main_owner);
        let DumpRoles::Keep(source) = wanted else {
            let is_lost = |role: &&String| !this.has(role) && (is_foreign || *role != database);
            this.lost = this.named.iter().filter(is_lost).cloned().collect();
            return Ok(this);
        };
        let mut names = this.named.clone();
        names.extend(source.iter().map(|role| role.name.clone()));
        if is_foreign && names.contains(database) {
            let new = format!("{database:.59}_app");
            if names.contains(&new) {
                let what = format!("the dump has both {database} and {new} as restricted roles");
                return Err(Problem::Refused(format!("{what}: restore it under another name")));
            }
            this.renamed.insert(database.to_owned(), new);
        }
        let owners = is_foreign.then_some(main_owner).into_iter().chain(names.take("postgres"));
        this.renamed.extend(owners.map(|owner| (owner, database.to_owned())));
        names.retain(|name| this.name_of(name) != database);
        for old in &names {
            let (name, known) =
                (this.name_of(old).to_owned(), source.iter().find(|it| it.name == *old));
            // Memberships in the owner and in predefined roles are not among the names.
            let groups = known.into_iter().flat_map(|it| it.member_of.intersection(&names));
            let member_of: BTreeSet<_> = groups.map(|it| this.name_of(it).to_owned()).collect();
            let no_inherit = known.is_some_and(|it| it.no_inherit);
            match this.roles.iter_mut().find(|it| it.name == name) {
                Some(role) => role.member_of.extend(member_of),
                None => this.roles.push(DatabaseRole {
                    name,
                    no_inherit,
                    member_of,
                    ..DatabaseRole::default()
                }),
            }
        }
        Ok(this)
    }

    fn has(&self, name: &str) -> bool {
        self.roles.iter().any(|role| role.name == name)
    }

    fn name_of<'a>(&'a self, role: &'a str) -> &'a str {
        self.renamed.get(role).map_or(role, String::as_str)
    }

    /// Whether the owner is the only role, and has its own name in the dump.
    pub fn is_empty(&self) -> bool {
        self.roles.is_empty() && self.renamed.is_empty()
    }

    pub fn created(&self) -> &[DatabaseRole] {
        &self.roles[self.existing..]
    }

    /// Whether a line of the table of contents may be of an object that a further role owns.
    pub fn may_own(&self, line: &str) -> bool {
        line.match_indices(' ').any(|(at, _)| self.has(self.name_of(&line[at + 1..])))
    }

    pub fn warnings(&self) -> Vec<String> {
        let (database, mut warnings) = (&self.database, Vec::new());
        if !self.lost.is_empty() {
            warnings.push(format!(
                "these roles of the dump were not kept: {}. An app that used one of them may now \
                 read and change everything, as the owner {database}. To restrict it again, repeat \
                 the command with --keep-roles, and set `[db] login` in rung.toml",
                summary(&self.lost)
            ));
        }
        if !self.created().is_empty() {
            warnings.push(format!(
                "these roles were created without passwords and attributes: {}. The app is the \
                 unrestricted owner unless `[db] login` in rung.toml names its role. Check their \
                 memberships with `ctl db role ls {database}`, because a dump has none",
                summary(self.created().iter().map(|it| &it.name))
            ));
        }
        let renamed = self.renamed.iter().filter(|(_, new)| *new != database);
        warnings.extend(renamed.map(|(old, new)| {
            format!("the dump's role {old} is named {new} here, because {old} is the owner")
        }));
        warnings
    }

    /// Policies or privileges with this server's names. Only a superuser can change the session's
    /// user, so grantors are selected with `SET ROLE`.
    pub fn rewrite(&self, sql: &[u8]) -> Vec<u8> {
        let (mut out, mut copied) = (Vec::new(), 0);
        for mention in mentions(sql) {
            let name = quoted(self.name_of(&mention.role), '"');
            let (range, new) = match mention.usage {
                Usage::Grantor => (mention.statement, format!("SET ROLE {name};")),
                Usage::NoGrantor => (mention.statement, "SET ROLE NONE;".to_owned()),
                _ if self.renamed.contains_key(&mention.role) => (mention.name, name),
                _ => continue,
            };
            out.extend([&sql[copied..range.start], new.as_bytes()].concat());
            copied = range.end;
        }
        out.extend(&sql[copied..]);
        out
    }

    /// The statements of `sql` that give objects to further roles. A new owner must be able to
    /// create in the object's schema.
    pub fn ownership(&self, sql: &[u8]) -> String {
        let on_schemas = |statement: &str| {
            execute_each(&format!(
                "SELECT format('{statement}', nspname) FROM pg_namespace WHERE pg_has_role(nspowner, 'USAGE')"
            ))
        };
        let mut script = on_schemas("GRANT CREATE ON SCHEMA %I TO PUBLIC");
        for mention in mentions(sql) {
            let owner = self.name_of(&mention.role);
            if matches!(mention.usage, Usage::OwnsTable | Usage::OwnsOther) && self.has(owner) {
                let owner = quoted(owner, '"');
                let start = &sql[mention.statement.start..mention.name.start];
                let bytes = hex(&[start, owner.as_bytes()].concat());
                script +=
                    &execute_each(&format!("SELECT convert_from({bytes}, pg_client_encoding())"));
            }
        }
        script + &on_schemas("REVOKE CREATE ON SCHEMA %I FROM PUBLIC")
    }

    /// The access of the roles about which the dump says nothing.
    pub fn grants(&self) -> String {
        let named = BTreeSet::from_iter(self.named.iter().map(|it| self.name_of(it)));
        let others = self.roles.iter().filter(|it| !named.contains(&*it.name));
        others.map(|role| grants(role, &self.database)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn imported_roles_keep_only_their_memberships_in_each_other() {
        let role = |name: &str, groups: &[&str]| DatabaseRole {
            name: name.to_owned(),
            member_of: groups.iter().map(|it| (*it).to_owned()).collect(),
            ..DatabaseRole::default()
        };
        let groups = ["staff", "migrator", "postgres", "pg_execute_server_program"];
        let app = DatabaseRole { login: true, ..role("shop", &groups) };
        let source =
            vec![app, role("staff", &[]), role("postgres", &[]), role("migrator", &["staff"])];
        let survey = Survey::of(b"ALTER TABLE t OWNER TO migrator;", "shop");
        let mapping = Mapping::new(survey, "shop", Vec::new(), DumpRoles::Keep(source)).unwrap();
        assert_eq!(mapping.roles, [role("shop_app", &["staff"]), role("staff", &[])]);
    }
}
