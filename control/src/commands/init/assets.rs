//! Moves a framework's build output to `[static]`, so that open tabs find it after a deploy.
//!
//! The files get the headers that the app's own server sends. Requests for them no longer reach the
//! app, so the section is only suggested if the app's code may handle those requests.

use std::path::Path;

use super::config::{Config, Web};
use super::project::{JAVASCRIPT, PYTHON, Pattern, Project, contains, find, is_plain, join};
use super::static_files::StaticFiles;
use super::{conventions, express, node, sites};

const MAX_DIR_BYTES: usize = 200;
const CACHE_CONTROL: &str = "Cache-Control";
const ALLOW_ORIGIN: &str = "Access-Control-Allow-Origin";
const OWN_SERVER: &str = "the app's server may require a login for them, or add headers";
const SETTINGS: &str = r"^(next|nuxt|svelte|astro|vite|react-router)\.config\.\w+$";

pub fn configure(project: &Project, config: &mut Config) {
    let settings = project.texts(SETTINGS);
    if config.is_static_site() {
        let dir = hashed_directory(config).filter(|it| has_only_hashed(project, it, &settings));
        if let (Some(files), Some(dir)) = (&mut config.static_files, dir) {
            files.immutable.push(format!("/{dir}/"));
            files.immutable.extend((dir == "_nuxt").then(|| "!latest.json".into()));
        }
        return;
    }
    let Some(Web::Command(command)) = &config.web else { return };
    let package = project.source.json("package.json").ok().flatten().unwrap_or_default();
    let script = find(r"\b(?:npm|yarn|pnpm)(?: run)? ([\w:]+)", command);
    let command = script.map_or(command.clone(), |name| node::script(&package, name));
    let is = |framework: &str| config.detected.contains(&framework);
    let files = match config.static_files.clone() {
        Some(files) if is("Next.js") => Some(next(project, &command, &settings, files)),
        Some(files) if is("Rails") => Some(rails(project, files)),
        Some(files) if is("Django") || is("Wagtail") => Some(django(project, files)),
        None if config.language == JAVASCRIPT => stock_server(config, &command, &settings)
            .or_else(|| bundled(project, &node::script(&package, "build"), &settings)),
        _ => None,
    };
    let holds_data =
        |dir: &str| config.uploads.union(&config.volume).any(|it| Path::new(dir).starts_with(it));
    if let Some(files) = files.filter(|it| !holds_data(&it.dir)) {
        config.note(files.note());
        config.static_files = Some(files);
    }
}

fn hashed_directory(config: &Config) -> Option<&'static str> {
    conventions::detected(config).into_iter().find_map(|(_, it)| it.hashed.as_deref())
}

/// A build also copies its public directory to the output, and can be configured to omit hashes.
fn has_only_hashed(project: &Project, dir: &str, settings: &str) -> bool {
    project
        .paths(&format!("(^|/)public/{dir}/|^static/{dir}/|^(craco|config-overrides)"))
        .is_empty()
        && !contains("(?i)filenames|publicDir|assetsDir|copy", settings)
}

fn next(project: &Project, command: &str, settings: &str, mut files: StaticFiles) -> StaticFiles {
    if let Some(base) = find(r"\bbasePath: *`/([\w/-]+)`", settings).filter(|it| is_plain(it)) {
        files.path = format!("/{base}{}", files.path);
    }
    // Next.js gives these files a fixed name, and headers of their own.
    files.except.push(format!("{}/service-worker", files.path));
    let middleware = project.texts(r"^(src/)?(middleware|proxy)\.[jt]s$");
    let matcher = find(r"(?s)\bmatcher`?:(.*?)(?:\}\s*;?\s*$|\z)", &middleware).unwrap_or_default();
    let paths = Vec::from_iter(Pattern::new(r"`(/[^'\x22\n]*)`").all(matcher));
    let skips_assets = |path: &&str| {
        contains(r"^/($|\(?[a-zA-Z])|\(\?!.*(_next(/static|/?[|)])|\.\*\\\\\.\.\*)", path)
    };
    if !middleware.is_empty() && (paths.is_empty() || !paths.iter().all(skips_assets)) {
        files.doubt = Some("the middleware runs for them too, and may require a login");
    } else if !contains(r"\bnext start|standalone/server", command) {
        files.doubt = Some(OWN_SERVER);
    } else if contains(r"\bheaders\b", settings) && contains(r"source: *`/[(:_]", settings) {
        files.doubt = Some("next.config may give them headers, which [static] headers must repeat");
    }
    files.all_immutable()
}

/// These servers respond with a file before they call any of the app's code.
fn stock_server(config: &Config, command: &str, settings: &str) -> Option<StaticFiles> {
    let (name, root, dir) = conventions::detected(config).into_iter().find_map(|(name, it)| {
        let server = it.server.as_ref().filter(|it| contains(&it.command, command))?;
        Some((name, &server.root, it.hashed.as_deref()?))
    })?;
    let mut files = StaticFiles::assets(&join(root, dir), &format!("/{dir}")).all_immutable();
    files.omits_charset = name == "SvelteKit";
    if name == "Nuxt" {
        // Open tabs poll this file to learn of a new release.
        files.immutable.push("!latest.json".into());
        files.headers.insert(CACHE_CONTROL, "public, max-age=1, immutable".into());
    }
    let custom =
        r"(?i)\b(base|baseURL|appDir|\w*assetsDir|headers|cors):|basic.?auth|nuxt-security";
    files.doubt = contains(custom, settings)
        .then_some("the framework's settings may change their path or headers, or require a login");
    Some(files)
}

/// A front end that the app's own code serves.
fn bundled(project: &Project, build: &str, settings: &str) -> Option<StaticFiles> {
    let mut site = Config::default();
    sites::bundled(project, build, &mut site).ok()?;
    let (dir, output) =
        (hashed_directory(&site)?, site.static_files.filter(|it| it.dir.len() <= MAX_DIR_BYTES)?);
    let path = format!("/{}", join(&output.path, dir));
    let mut files = StaticFiles::assets(&join(&output.dir, dir), &path);
    if has_only_hashed(project, dir, settings) {
        files = files.all_immutable();
    }
    match express::public_setup(project, &output.dir) {
        Some(setup) if output.path == "/" => {
            files.cache_all("public, max-age=0");
            files.headers.extend(setup.contains("cors()").then(|| (ALLOW_ORIGIN, "*".into())));
        }
        _ => files.doubt = Some(OWN_SERVER),
    }
    Some(files)
}

fn rails(project: &Project, mut files: StaticFiles) -> StaticFiles {
    let settings = project.texts(r"^config(\.ru|/application\.rb|/environments/production\.rb)$")
        + &project.texts(r"^config/initializers/\w*(auth|cors|middleware)\w*\.rb$");
    let headers = find(r"(?s)public_file_server\.headers *= *\{(.*?)\}\s*$", &settings);
    let headers = headers.unwrap_or_default().replace("#{1.year.to_i}", "31556952");
    let value = |name: &str| find(&format!(r"(?i)`{name}` *(?:=>|:) *`([\w ,=*:/.-]+)`"), &headers);
    // The digests of Propshaft and Sprockets.
    files.immutable = [8, 32, 40, 64].map(|digits| format!("*-[0-9a-f]{{{digits}}}.*")).into();
    files.omits_charset = true;
    files.cache_all(value(CACHE_CONTROL).unwrap_or_default());
    files.headers.extend(value(ALLOW_ORIGIN).map(|it| (ALLOW_ORIGIN, it.into())));
    let is_custom =
        headers.contains("#{") || contains(r"^\s*use |middleware\.(insert|unshift)", &settings);
    if is_custom && !contains(r"public_file_server\.enabled *= *false", &settings) {
        files.doubt = Some(OWN_SERVER);
    }
    files
}

fn django(project: &Project, mut files: StaticFiles) -> StaticFiles {
    let modules = project.code(PYTHON).into_iter().filter(|it| it.0.contains("settings"));
    let settings = Vec::from_iter(modules.map(|it| it.1)).join("\n");
    if contains("Manifest|_heroku", &settings) {
        files.immutable.push("*.[0-9a-f]{12}.*".into());
    }
    if !contains("WhiteNoiseMiddleware|_heroku", &settings) {
        // The app serves no files. Revalidation keeps a new page from using an old script.
        files.headers.insert(CACHE_CONTROL, "no-cache".into());
        return files;
    }
    // `None` if the setting is off.
    let setting = |name: &str, default: &str| {
        let value =
            find(&format!(r"^{name} *= *(?:`([\w,-]+)`|(\d+|False|None)) *(?:#.*)?$"), &settings);
        Some(value.unwrap_or(default).to_owned()).filter(|it| it != "False" && it != "None")
    };
    let max_age = setting("WHITENOISE_MAX_AGE", "60").map(|it| format!("max-age={it}, public"));
    files.headers.insert(CACHE_CONTROL, max_age.unwrap_or_default());
    files.immutable_headers.insert(CACHE_CONTROL, "max-age=315360000, public, immutable".into());
    let mut headers = vec![(ALLOW_ORIGIN, "WHITENOISE_ALLOW_ALL_ORIGINS", "*")];
    let outer = find(r"^MIDDLEWARE\w* *= *[\[(]([^\])]*)WhiteNoiseMiddleware", &settings);
    let outer = outer.unwrap_or_default();
    if outer.contains("SecurityMiddleware") {
        headers.extend([
            ("X-Content-Type-Options", "SECURE_CONTENT_TYPE_NOSNIFF", "nosniff"),
            ("Referrer-Policy", "SECURE_REFERRER_POLICY", "same-origin"),
            ("Cross-Origin-Opener-Policy", "SECURE_CROSS_ORIGIN_OPENER_POLICY", "same-origin"),
        ]);
    }
    for (header, name, default) in headers {
        files.headers.extend(setting(name, default).map(|value| (header, value)));
    }
    let is_stock = |name| contains("^(django|corsheaders|whitenoise|allauth|debug_toolbar)$", name);
    if !Pattern::new(r"`(\w+)\.").all(outer).all(is_stock) || settings.contains("ADD_HEADERS_F") {
        files.doubt = Some(OWN_SERVER);
    }
    files
}
