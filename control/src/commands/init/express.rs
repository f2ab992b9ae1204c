//! Whether an Express app serves its front end to everyone.

use super::project::{JAVASCRIPT, Pattern, Project, contains, find};

/// The code between `express()` and `express.static(dir)`, if no guard can precede those files: the
/// project has one app and one such call, which is a top-level statement on the app that listens.
pub fn public_setup<'a>(project: &'a Project, dir: &str) -> Option<&'a str> {
    let [(file, _)] = project.search(JAVASCRIPT, r"\bexpress\(\)")[..] else { return None };
    let [_] = project.search(JAVASCRIPT, r"\.static\(")[..] else { return None };
    let (_, code) = project.code(JAVASCRIPT).into_iter().find(|it| it.0 == file)?;
    let name = regex::escape(dir).replace('/', "(?:/|`, *`)");
    let serves = format!(r"\.use\(\s*express\.static\([^{{}};\n]*`[./]*{name}/?`\)\)");
    let before = find(&format!(r"\A((?s:.*?)){serves}"), code)?;
    let (_, setup) = before.split_once("express()")?;
    let (is_direct, listens) = match find(r"(\w{1,40})(?:: *[\w.]+)? *= *express\(\)", code) {
        Some(app) => (
            is_statement_on(app, setup),
            project.mentions(JAVASCRIPT, &format!(r"\b{app}\s*\.listen\(|createServer\({app}\)")),
        ),
        None => (setup.trim().is_empty(), code.contains(".listen(")),
    };
    (is_top_level(before) && is_direct && listens && has_no_guard(setup)).then_some(setup)
}

fn is_top_level(before: &str) -> bool {
    before.matches(['{', '(']).count() == before.matches(['}', ')']).count()
}

/// Whether `setup` ends with an unconditional use of `app`, and does not pass it to other code.
fn is_statement_on(app: &str, setup: &str) -> bool {
    let Some(earlier) = setup.trim_end().strip_suffix(app) else { return false };
    let is_conditional = r"(^\s*(if|for|while)\b.*\)|\belse|[&|?:>=.])\s*\z";
    let escapes = format!(r"[(,{{=:\[]\s*{app}\s*([,;)}}\]]|$)");
    contains(r"(;|^)\z|; +\z", earlier)
        && !contains(is_conditional, earlier)
        && !contains(&escapes, &earlier.replace(&format!("createServer({app})"), ""))
}

/// Whether every handler is for other paths, or is stock middleware that refuses nobody.
fn has_no_guard(setup: &str) -> bool {
    let harmless = Pattern::new(concat!(
        r"^\s*(`/(api|health)\w*[^*]|`/`,\s*(async *)?\(\w+, *\w+\)|cors\(\)\)",
        r"|(express\.\w+|bodyParser\.\w+|compression|cookieParser|morgan)\([^()]*\)\))",
    ));
    let handlers = [".use(", ".all(", ".get(", ".route("];
    let mut arguments = handlers.iter().flat_map(|it| setup.split(*it).skip(1));
    arguments.all(|it| harmless.is_in(it.lines().next().unwrap_or_default()))
}
