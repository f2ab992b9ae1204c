//! `cdn.DOMAIN`, the name under which DNS lists the edges.

use std::collections::BTreeSet;

use rung_lb::AppRoute;

/// Routes `cdn.DOMAIN` to the app of `DOMAIN`, unless a route already has that name, either
/// exactly or by a wildcard.
pub fn add(routes: &mut [AppRoute], is_domain_of: impl Fn(&str, &str) -> bool) {
    let taken: BTreeSet<String> = routes.iter().flat_map(|it| it.domains.clone()).collect();
    for route in routes.iter_mut().filter(|route| route.bucket_of.is_none()) {
        let names: Vec<String> = (route.domains.iter())
            .filter(|domain| !domain.starts_with('*') && is_domain_of(&route.name, domain))
            .filter(|domain| !taken.contains(&format!("*.{domain}")))
            .map(|domain| format!("cdn.{domain}"))
            .filter(|name| !taken.contains(name))
            .collect();
        route.domains.extend(names);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_app_gets_the_edge_name_unless_another_route_has_it() {
        let hosts = |hosts: &str| hosts.split(' ').map(str::to_owned).collect();
        let mut routes = [
            AppRoute::new("a", hosts("a.test www.a.test b.test c.test d.test"), Vec::new()),
            AppRoute::new("api", hosts("a.test"), Vec::new()),
            AppRoute::new("other", hosts("cdn.b.test *.c.test"), Vec::new()),
            AppRoute::bucket("a", hosts("cdn.d.test"), None),
        ];
        add(&mut routes, |_, domain| !domain.starts_with("www."));
        let expected = [
            "a.test www.a.test b.test c.test d.test cdn.a.test",
            "a.test cdn.a.test",
            "cdn.b.test *.c.test cdn.cdn.b.test",
            "cdn.d.test",
        ];
        assert_eq!(routes.map(|route| route.domains.join(" ")), expected);
    }
}
