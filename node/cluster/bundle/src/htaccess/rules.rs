//! Access rules: `Require`, and the older `Order`, `Allow`, `Deny` and `Satisfy`.

use std::net::{IpAddr, Ipv4Addr};

use rung_proto::prefix::mask;

use super::Access;
use super::rewrite::is_refusal;
use super::syntax::Directive;

/// What the sections so far decide about a request.
#[derive(Clone, Copy, Default)]
struct Verdict {
    require_denies: bool,
    order_denies: bool,
    satisfies_any: bool,
    /// By a rewrite rule or a redirect, which no grant overrides.
    is_refused: bool,
    /// `php_flag engine off`, as found in upload directories.
    no_scripts: bool,
}

impl Verdict {
    fn denies(self) -> bool {
        match self.satisfies_any {
            _ if self.is_refused => true,
            true => self.require_denies && self.order_denies,
            false => self.require_denies || self.order_denies,
        }
    }
}

impl Access<'_> {
    /// Whether the file may not be served or, if it is a script, executed.
    pub fn denies(&self) -> bool {
        let directories = || self.levels.iter().map(|(_, directives)| directives);
        let mut verdict = directories().fold(Verdict::default(), |outer, it| self.merge(outer, it));
        for kinds in [&["<files"][..], &["<if", "<else"]] {
            for (depth, directives) in directories().enumerate() {
                verdict = self.sections(verdict, directives, kinds, depth > 0 || self.is_data_file);
            }
        }
        self.is_incomplete || verdict.denies() || verdict.no_scripts && self.name.ends_with(".php")
    }

    /// Whether a `<Files>` section with access rules has the file's exact name.
    pub fn names_file(&self) -> bool {
        let named =
            self.directives().filter(|it| it.name == "<files" && it.argument(0) == self.name);
        named.flat_map(|it| &it.children).any(|it| it.name == "require" || it.name == "allow")
    }

    /// The line of the first condition that cannot be evaluated and has a denial in any branch.
    /// `outer` is such a condition around the directives.
    pub(super) fn unevaluable_denial(
        &self,
        directives: &[Directive],
        outer: Option<usize>,
    ) -> Option<usize> {
        let denies = || self.merge(Verdict::default(), directives).denies();
        if outer.is_some() && (denies() || directives.iter().any(is_refusal)) {
            return outer;
        }
        let mut unknown = None;
        directives.iter().find_map(|it| {
            let own = || self.expression(&it.arguments.join(" ")).is_none().then_some(it.line);
            unknown = match it.name.as_str() {
                "<else" => unknown,
                "<elseif" => unknown.or_else(own),
                name if name.starts_with("<if") => own(),
                name if name.starts_with("<files") => None,
                _ => return None,
            };
            self.unevaluable_denial(&it.children, outer.or(unknown))
        })
    }

    /// A denial under a condition that cannot be evaluated applies if `is_strict`. In the document
    /// root, it usually blocks bots, and applying it would take the site down.
    fn sections(
        &self,
        mut verdict: Verdict,
        directives: &[Directive],
        kinds: &[&str],
        is_strict: bool,
    ) -> Verdict {
        // Whether an earlier branch of the same `<If>` applies.
        let mut is_taken = Some(false);
        for it in directives.iter().filter(|it| kinds.iter().any(|kind| it.name.starts_with(kind)))
        {
            let is_files = it.name.starts_with("<files");
            let applies = match it.name.as_str() {
                _ if is_files => it.matches_file(&self.name),
                "<else" | "<elseif" if is_taken == Some(true) => continue,
                "<else" => is_taken.map(|_| true),
                "<elseif" => is_taken.and(self.expression(&it.arguments.join(" "))),
                _ => self.expression(&it.arguments.join(" ")),
            };
            is_taken = applies;
            if applies != Some(false) {
                let mut inner = self.merge(verdict, &it.children);
                inner.is_refused |= !is_files && self.refuses(&it.children);
                let inner =
                    self.sections(inner, &it.children, &["<files", "<if", "<else"], is_strict);
                // A condition that cannot be evaluated grants nothing.
                if applies.is_some() || inner.denies() && (is_files || is_strict) {
                    verdict = inner;
                }
            }
        }
        verdict
    }

    /// Each kind of rule replaces the inherited rules of its kind.
    fn merge(&self, mut verdict: Verdict, directives: &[Directive]) -> Verdict {
        let named = |name: &'static str| directives.iter().filter(move |it| it.name == name);
        if directives.iter().any(is_requirement) {
            let inherits = verdict.require_denies && named("authmerging").any(|it| it.has("and"));
            verdict.require_denies = inherits || self.combine(directives, true) != Some(true);
        }
        if ["order", "allow", "deny"].into_iter().flat_map(named).next().is_some() {
            let [allows, denies] = ["allow", "deny"]
                .map(|name| named(name).flat_map(|it| &it.arguments).any(|it| self.is_client(it)));
            let allows_last = named("order").next_back().is_none_or(|it| it.has("deny,allow"));
            verdict.order_denies = if allows_last { denies && !allows } else { denies || !allows };
            verdict.satisfies_any = false;
        }
        named("satisfy").for_each(|it| verdict.satisfies_any = it.has("any"));
        let is_off = |it: &Directive| it.has("engine") && (it.has("off") || it.has("0"));
        verdict.no_scripts |= named("php_flag").any(is_off);
        verdict
    }

    /// `decisive` if any requirement has that result. `None` is neutral.
    fn combine(&self, directives: &[Directive], decisive: bool) -> Option<bool> {
        let results =
            directives.iter().filter(|it| is_requirement(it)).filter_map(|it| self.grants(it));
        results.reduce(|first, next| if first == decisive { first } else { next })
    }

    fn grants(&self, it: &Directive) -> Option<bool> {
        match it.name.as_str() {
            "<requireany" => return self.combine(&it.children, true),
            "<requireall" => return self.combine(&it.children, false),
            "<requirenone" => return self.combine(&it.children, true)?.then_some(false),
            _ => {}
        }
        let is_negated = it.argument(0).eq_ignore_ascii_case("not");
        let (kind, values) = it.arguments[usize::from(is_negated)..].split_first()?;
        let holds = match kind.to_ascii_lowercase().as_str() {
            "all" => it.has("granted"),
            "ip" => values.iter().any(|it| self.is_client(it)),
            "local" => self.is_client("127") || self.is_client("::1"),
            "env" => values.iter().any(|name| self.is_client(&format!("env={name}"))),
            "method" => it.has(&self.request.head.method.as_str().replace("HEAD", "GET")),
            "expr" => self.expression(&values.join(" ")).unwrap_or(is_negated && self.is_data_file),
            // Logins and host names are not checked, so what they protect stays closed.
            _ => false,
        };
        if is_negated { holds.then_some(false) } else { Some(holds) }
    }

    fn is_client(&self, pattern: &str) -> bool {
        let pattern = pattern.to_ascii_uppercase();
        let holds = match pattern.strip_prefix("ENV=") {
            Some(name) => {
                self.env.contains_key(name.trim_start_matches('!')) != name.starts_with('!')
            }
            None => is_in(self.request.client, &pattern) == Some(true),
        };
        self.request.is_personal.set(holds || self.request.is_personal.get());
        holds || pattern == "ALL"
    }
}

fn is_requirement(directive: &Directive) -> bool {
    directive.name.trim_start_matches('<').starts_with("require")
}

/// `network` is an address, its first bytes, or an address with a prefix length or netmask.
fn is_in(client: IpAddr, network: &str) -> Option<bool> {
    let Some((address, length)) = network.split_once('/') else {
        let is_partial =
            client.to_string().starts_with(&format!("{}.", network.trim_end_matches('.')));
        return Some(is_partial || network.parse() == Ok(client));
    };
    let netmask = length.parse::<Ipv4Addr>().map(|it| it.to_bits().leading_ones() as u8);
    let length = netmask.ok().or(length.parse().ok())?;
    Some(mask(client, length)? == mask(address.parse().ok()?, length)?)
}
