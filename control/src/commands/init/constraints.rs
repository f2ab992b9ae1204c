//! Upper bounds for unpinned Python packages whose latest release breaks the app.

use super::config::Config;
use super::project::{PYTHON, Project, contains};

const FILE: &str = "rung-constraints.txt";

/// A pattern in the lower-case requirements or in the code, and the bounds that it needs.
const BOUNDS: [(&str, &str); 16] = [
    (
        r"TemplateResponse\(\s*(f?`|name=f?`.*\s*.*`request`)|Jinja2Templates\(.*extensions=",
        "starlette<1",
    ),
    (r"^from pydantic import .*\bBaseSettings", "pydantic<2"),
    (r"^from passlib", "bcrypt<4.1"),
    (
        r"\.before_(app_)?first_request|^from flask import .*\b(Markup|escape)\b",
        "flask<2.3 werkzeug<3",
    ),
    (r"^flask *== *2\.[012]\b|^from werkzeug\.urls import url_", "werkzeug<3"),
    (r"^flask *== *[01]\.", "itsdangerous<2.1 jinja2<3.1 markupsafe<2.1 werkzeug<2.1"),
    (r"^flask.sqlalchemy *== *2\.[0-4]", "sqlalchemy<1.4"),
    (r"^flask.sqlalchemy *== *2\.5", "sqlalchemy<2"),
    (r"^from django\.\S+ import .*\b(url|ugettext\w*|force_text)\b", "django<4"),
    (r"`health_check\.(db|cache|storage)`", "django-health-check<4"),
    (r"^django *== *(1\.|2\.|3\.0)", "psycopg2<2.9 psycopg2-binary<2.9"),
    (r"^from django\.utils\.timezone import .*\butc\b", "django<5"),
    (r"^from flask_gravatar", "flask<3 werkzeug<3"),
    (r"^flask.(login *[=~]= *0\.([0-5]|6\.[012])|wtf *[=~]= *(0|1\.[01])\.)", "flask<3 werkzeug<3"),
    (r"^from wtforms(\.fields\.html5|\.ext|.* import .*\b(TextField|Required)\b)", "wtforms<3"),
    (r"import .*\bTimedJSONWebSignatureSerializer", "itsdangerous<2.1 werkzeug<3"),
];

/// `declared` is the lower-case text of the requirements, whose versions take precedence.
pub fn write(project: &Project, declared: &str, config: &mut Config) {
    if !project.paths(r"^(Pipfile|poetry|uv)\.lock$").is_empty() {
        return;
    }
    let has_version =
        |name: &str| contains(&format!(r"(^|`){name}(\[.*\])? *([=<>~]|`:`[^*])"), declared);
    let mut text = String::new();
    for (pattern, bounds) in BOUNDS {
        if contains(pattern, declared) || project.mentions(PYTHON, pattern) {
            let unpinned =
                bounds.split(' ').filter(|it| !it.split('<').next().is_some_and(has_version));
            text.extend(unpinned.map(|bound| format!("{bound}\n")));
        }
    }
    // Version 3 creates tables only in an application context.
    if project.mentions(PYTHON, r"\bdb\.create_all\(app\b|^(if .*:\s+)?db\.create_all\(")
        && !project.mentions(PYTHON, r"\.push\(\)|\bmapped_column\b")
        && !has_version("(flask|flask.sqlalchemy|sqlalchemy|werkzeug)")
    {
        text += "flask-sqlalchemy<3\nflask<2.3\nsqlalchemy<2\nwerkzeug<3\n";
    }
    if !text.is_empty() {
        config.files.insert(FILE.into(), text);
        for name in ["PIP_CONSTRAINT", "UV_CONSTRAINT"] {
            config.set(name, &format!("/run/rung/app/{FILE}"));
        }
        config.note(format!(
            "The app needs older releases of packages that it does not pin. {FILE} selects them."
        ));
    }
}
