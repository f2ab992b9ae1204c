//! Python: a virtual environment in `.venv`, and Django's static files.

use serde_json::Value;

use super::app::App;
use super::source::{broken_lock, resolve, strings};
use super::version::{Dialect, Wanted, version_file};
use super::{Phase, PlanError, Source, Step, resolved};

mod compatibility;
mod pipfile;

const LIBRARY: &str = include_str!("python.sh");
const PROJECT_FILES: [&str; 3] = ["pyproject.toml", "setup.cfg", "setup.py"];
const MAX_INPUTS: usize = 500;
const MAX_REQUIREMENTS_BYTES: usize = 1 << 20;

/// Where a project without `requirements.txt` lists its dependencies for production.
pub(super) const OTHER_REQUIREMENTS: [&str; 6] = [
    "requirements/production.txt",
    "requirements/prod.txt",
    "requirements-production.txt",
    "requirements-prod.txt",
    "requirements/base.txt",
    "requirements/common.txt",
];
const SERVERS: [&str; 5] = ["gunicorn", "uvicorn", "daphne", "hypercorn", "waitress-serve"];
/// Packages that the app imports without declaring them. `ctl init` writes it.
pub const EXTRA_REQUIREMENTS: &str = "rung-requirements.txt";

pub(super) fn steps(source: &dyn Source) -> Result<Vec<Step>, PlanError> {
    let pyproject = source.toml("pyproject.toml")?.unwrap_or_default();
    match Install::detect(source, &pyproject)? {
        Some(install) => plan(source, &pyproject, &install),
        None => Ok(Vec::new()),
    }
}

/// The steps for a script that has no dependencies.
pub(super) fn script_steps(source: &dyn Source) -> Result<Vec<Step>, PlanError> {
    plan(source, &Value::Null, &Install::new("rung.toml", Package::None, "from_list"))
}

fn plan(source: &dyn Source, pyproject: &Value, install: &Install) -> Result<Vec<Step>, PlanError> {
    let app = App::read(source);
    let mut tools = vec!["uv", "poetry", "pipenv"];
    tools.retain(|tool| install.call[0].contains(tool) || app.runs(tool));
    let servers = SERVERS.into_iter().filter(|it| app.runs(it)).collect::<Vec<_>>().join(" ");
    let mut words = vec!["python_install", install.package.mode(), &servers];
    words.extend(install.call.iter().map(String::as_str));
    let mut wanted = wanted(source, pyproject, install.origin)?;
    compatibility::infer(&mut wanted, &install.requirements);
    let name = format!("install Python dependencies from {}{}", install.origin, install.note);
    let mut steps = vec![
        wanted.check_with(LIBRARY, &["python_check", &tools.join(" ")]),
        Step::call(Phase::Install, name, LIBRARY, words).installing(".venv", &install.inputs),
        Step::call(Phase::Compile, "compile Python bytecode", LIBRARY, ["python_compile"]),
    ];
    if !install.origin.ends_with(".lock") && !install.requirements.contains("--hash") {
        steps[1].command.insert_str(0, &format!("keep_packages {}\n", packages_key(source)));
    }
    let settings = django_settings(source);
    let sets = |name| settings.iter().any(|(_, text)| assigns(text, name));
    if let Some(manage) = manage_py(source).filter(|_| sets("STATIC_ROOT")) {
        let mut words = vec!["django_collectstatic", &manage];
        words.extend((sets("COMPRESS_OFFLINE") && !app.runs("compress")).then_some("compress"));
        steps.push(Step::call(Phase::Assets, "collect Django's static files", LIBRARY, words));
    }
    Ok(steps)
}

pub(super) fn declaring_files() -> impl Iterator<Item = &'static str> {
    ["requirements.txt", "Pipfile"].into_iter().chain(PROJECT_FILES).chain(OTHER_REQUIREMENTS)
}

/// Unlike the key of an install step, this does not depend on the version of Rung or on the node.
pub(super) fn packages_key(source: &dyn Source) -> blake3::Hash {
    let files: Vec<_> = declaring_files().filter_map(|path| source.read(path).ok()?).collect();
    blake3::hash(&files.concat())
}

/// In other folders than these two, `manage.py` may belong to an example, unless `ctl init` has
/// chosen it.
fn manage_py(source: &dyn Source) -> Option<String> {
    let mut chosen = source.list("");
    chosen.retain(|folder| source.has(&format!("{folder}/rung_settings.py")));
    let folders = ["", "src"].into_iter().chain(chosen.iter().map(String::as_str));
    folders.filter_map(|folder| resolve(folder, "manage.py")).find(|path| source.has(path))
}

/// How the dependencies are installed.
struct Install {
    /// The file that lists them.
    origin: &'static str,
    /// Follows the origin in the step's name.
    note: String,
    package: Package,
    /// A function in python.sh with its arguments.
    call: Vec<String>,
    /// The paths whose changes require a new install.
    inputs: Vec<String>,
    /// The known dependencies, in the format of a requirements file.
    requirements: String,
}

impl Install {
    fn new(origin: &'static str, package: Package, function: &str) -> Self {
        let (call, inputs) = (vec![function.to_owned()], PROJECT_FILES.map(str::to_owned).into());
        Self { origin, note: String::new(), package, call, inputs, requirements: String::new() }
    }

    fn detect(source: &dyn Source, pyproject: &Value) -> Result<Option<Self>, PlanError> {
        let package = Package::detect(source, pyproject);
        let is_poetry = pyproject["tool"]["poetry"]["dependencies"].is_object();
        let dynamic = &pyproject["tool"]["setuptools"]["dynamic"]["dependencies"]["file"];
        let in_setup =
            |path| matches!(source.text(path), Ok(Some(text)) if text.contains("install_requires"));
        let is_declared = is_poetry
            || dependencies(pyproject).next().is_some()
            || strings(&pyproject["project"]["dynamic"]).any(|key| key == "dependencies")
            || in_setup("setup.py")
            || in_setup("setup.cfg");
        let other = OTHER_REQUIREMENTS.into_iter().find(|path| !is_declared && source.has(path));
        let mut install;
        if source.has("uv.lock") {
            install = Self::new("uv.lock", package, "from_uv_lock");
            install.inputs.extend(uv_inputs(source, pyproject).map_err(broken_lock("uv lock"))?);
        } else if let Some(lock) = source.toml("poetry.lock").map_err(broken_lock("poetry lock"))? {
            install = Self::new("poetry.lock", package, "from_poetry");
            install.inputs.push("poetry.lock".into());
            let pin = |it: &Value| {
                Some(format!("{}=={}\n", it["name"].as_str()?, it["version"].as_str()?))
            };
            install
                .requirements
                .extend(lock["package"].as_array().into_iter().flatten().filter_map(pin));
        } else if source.has("requirements.txt") {
            install = Self::from_file(source, "requirements.txt", Package::None)?;
        } else if !is_declared && (source.has("Pipfile") || source.has("Pipfile.lock")) {
            let (origin, text, groups) = pipfile::requirements(source)?;
            install = Self::from_text(source, origin, package, &text)?;
            install.call[0] = "from_pipfile".into();
            install.call.extend(groups);
        } else if let Some(path) = other {
            install = Self::from_file(source, path, package)?;
        } else if package != Package::None {
            let origin = if pyproject.is_null() { "setup.py" } else { "pyproject.toml" };
            install = Self::new(origin, package, "from_package");
            let files = strings(dynamic).chain(dynamic.as_str());
            install.inputs.extend(files.filter_map(|path| resolve("", path)));
        } else if is_poetry && dependencies(pyproject).next().is_none() {
            install = Self::new("pyproject.toml", package, "from_poetry");
        } else if pyproject["project"].is_object() {
            install = Self::new("pyproject.toml", package, "from_list");
            install.call.extend(dependencies(pyproject).map(str::to_owned));
            install.requirements = install.call.join("\n");
        } else {
            return Ok(None);
        }
        install
            .inputs
            .extend(source.has(EXTRA_REQUIREMENTS).then(|| EXTRA_REQUIREMENTS.to_owned()));
        Ok(Some(install))
    }

    fn from_file(
        source: &dyn Source,
        path: &'static str,
        package: Package,
    ) -> Result<Self, PlanError> {
        let text = source.merged_text(path)?.unwrap_or_default();
        let mut install = Self::from_text(source, path, package, &text)?;
        if install.note.is_empty() {
            install.call = ["from_file", path].map(str::to_owned).into();
        }
        Ok(install)
    }

    fn from_text(
        source: &dyn Source,
        path: &'static str,
        package: Package,
        text: &str,
    ) -> Result<Self, PlanError> {
        let mut install = Self::new(path, package, "from_text");
        if package == Package::None {
            install.inputs.clear();
        }
        requirement_inputs(source, path, text, &mut install.inputs, &mut install.requirements)?;
        let (mut kept, mut changed) = (Vec::new(), Vec::new());
        let repairs_pins = resolved::repairs_pins(source);
        let is_system = text.lines().any(|it| it.starts_with("python-apt=="));
        for line in text.lines() {
            let portable = compatibility::portable(line, repairs_pins)
                .filter(|it| !(is_system && compatibility::is_ubuntu_package(it)));
            changed.extend((portable != Some(line)).then(|| normalize(line)));
            kept.extend(portable);
        }
        if !changed.is_empty() {
            install.note =
                format!(", except what is specific to another system ({})", changed.join(", "));
        }
        install.call.extend([path.to_owned(), kept.join("\n")]);
        Ok(install)
    }
}

/// The normalized package name at the start of a requirement.
fn normalize(requirement: &str) -> String {
    let is_name = |c: &char| c.is_ascii_alphanumeric() || "-_.".contains(*c);
    let name: String = requirement.trim().chars().take_while(is_name).collect();
    name.to_ascii_lowercase().replace(['_', '.'], "-")
}

/// How the project itself is installed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Package {
    /// It is not a package.
    None,
    /// Plain Python: one editable install serves all later versions of the source.
    Editable,
    /// It generates files and is imported from the working directory, so it is built in place.
    InPlace,
    /// It generates files and has a `src` layout, so its wheel is installed.
    Wheel,
}

impl Package {
    fn detect(source: &dyn Source, pyproject: &Value) -> Self {
        let tool = &pyproject["tool"];
        let backend = pyproject["build-system"]["build-backend"].as_str().unwrap_or_default();
        let declared = pyproject["build-system"].is_object() || source.has("setup.py");
        if !declared || tool["uv"]["package"] == false || tool["poetry"]["package-mode"] == false {
            return Self::None;
        }
        // `poetry init` declares a package even if there is no module of that name.
        let name = pyproject["project"]["name"].as_str().or(tool["poetry"]["name"].as_str());
        let module = normalize(name.unwrap_or_default());
        let is_module = |entry: &String| {
            !entry.contains('-') && normalize(entry.trim_end_matches(".py")) == module
        };
        if backend.starts_with("poetry.")
            && tool["poetry"]["packages"].is_null()
            && !source.list("").iter().chain(&source.list("src")).any(is_module)
        {
            return Self::None;
        }
        let plain = ["setuptools.", "hatchling.", "flit_core.", "poetry.", "pdm.", "uv_build"];
        let hooks = [
            &tool["hatch"]["build"]["hooks"],
            &tool["hatch"]["build"]["targets"]["wheel"]["hooks"],
            &tool["poetry"]["build"],
            &tool["setuptools"]["cmdclass"],
            &tool["setuptools"]["ext-modules"],
            &tool["setuptools_scm"],
        ];
        if plain.iter().any(|name| backend.starts_with(name))
            && hooks.iter().all(|hook| hook.is_null())
            && !source.has("setup.py")
        {
            Self::Editable
        } else if source.has("src") {
            Self::Wheel
        } else {
            Self::InPlace
        }
    }

    fn mode(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Editable => "editable",
            Self::InPlace => "in-place",
            Self::Wheel => "wheel",
        }
    }
}

fn wanted(source: &dyn Source, pyproject: &Value, origin: &str) -> Result<Wanted, PlanError> {
    let mut wanted = Wanted::any("Python").defaulting_to(&["3.12", "3.13", "3.14"]);
    // pyenv also accepts `system` and the name of a virtual environment.
    let is_version = |text: &String| text.contains('.') || text.starts_with(char::is_numeric);
    if let Some(text) = version_file(source, ".python-version")?.filter(is_version) {
        let version = text.trim_start_matches("cpython").trim_start_matches("python");
        wanted.pin(".python-version", version.trim_start_matches(['-', '@']), 2)?;
    } else if let Some(text) = source.text("runtime.txt")?.as_deref().and_then(first_line) {
        let text = text.to_ascii_lowercase();
        let version = text.trim_start_matches("python").trim_start_matches(['-', ' ', '=']);
        wanted.pin("runtime.txt", version, 2)?;
    } else {
        wanted.pin_from_tool_versions(source, "python", 2)?;
    }
    let poetry = &pyproject["tool"]["poetry"]["dependencies"]["python"];
    wanted.constrain("pyproject.toml", poetry.as_str(), Dialect::Npm)?;
    let required = pyproject["project"]["requires-python"].as_str();
    wanted.constrain("pyproject.toml", required, Dialect::Other)?;
    wanted.accept_series(2);
    if origin.starts_with("Pipfile") {
        let requires = &source.toml("Pipfile")?.unwrap_or_default()["requires"];
        let version = requires["python_version"].as_str();
        if let Some(version) = version.or(requires["python_full_version"].as_str()) {
            wanted.prefer("Pipfile", &version.split('.').take(2).collect::<Vec<_>>().join("."));
        }
    }
    Ok(wanted)
}

fn first_line(text: &str) -> Option<&str> {
    text.lines().map(str::trim).find(|line| !line.is_empty() && !line.starts_with('#'))
}

fn dependencies(pyproject: &Value) -> impl Iterator<Item = &str> {
    strings(&pyproject["project"]["dependencies"])
}

/// Checks that `uv.lock` covers the project, and lists it with the local packages that it names.
fn uv_inputs(source: &dyn Source, pyproject: &Value) -> Result<Vec<String>, PlanError> {
    let lock = source.toml("uv.lock")?.unwrap_or_default();
    let packages = || lock["package"].as_array().into_iter().flatten();
    // A dependency with a marker may apply to no supported platform.
    for requirement in dependencies(pyproject).filter(|text| !text.contains(';')) {
        let name = normalize(requirement);
        if !packages().any(|package| package["name"] == name.as_str()) {
            let reason = format!("it lacks {name}, which pyproject.toml requires");
            return Err(PlanError::invalid("uv.lock", reason));
        }
    }
    let local = packages()
        .flat_map(|package| ["directory", "path", "editable"].map(|key| &package["source"][key]))
        .filter_map(|path| resolve("", path.as_str()?))
        .filter(|path| !path.is_empty());
    Ok(local.chain(["uv.lock".into(), "uv.toml".into()]).collect())
}

/// Adds a requirements file, the files that it includes, and the local packages that they name.
/// Appends the contents of the files to `requirements`.
fn requirement_inputs(
    source: &dyn Source,
    path: &str,
    text: &str,
    inputs: &mut Vec<String>,
    requirements: &mut String,
) -> Result<(), PlanError> {
    if requirements.len() < MAX_REQUIREMENTS_BYTES {
        requirements.extend([text, "\n"]);
    }
    inputs.push(path.to_owned());
    let directory = path.rsplit_once('/').map_or("", |(directory, _)| directory);
    for line in text.lines() {
        if inputs.len() > MAX_INPUTS {
            return Err(PlanError::invalid(
                path,
                format!("it references more than {MAX_INPUTS} paths"),
            ));
        }
        let line = line.split(" #").next().unwrap_or(line).trim();
        let option = |short: &str, long: &str| {
            let value = line.strip_prefix(long).or_else(|| line.strip_prefix(short))?;
            Some(value.trim_start_matches(['=', ' ', '\t']).trim_matches(['"', '\'']))
        };
        if let Some(name) = option("-r", "--requirement").or(option("-c", "--constraint")) {
            match resolve(directory, name).filter(|included| source.has(included)) {
                Some(included) if inputs.contains(&included) => {}
                Some(included) => {
                    let text = source.merged_text(&included)?.unwrap_or_default();
                    requirement_inputs(source, &included, &text, inputs, requirements)?;
                }
                None if name.contains("://") || name.contains("${") => {}
                None => {
                    let reason = format!("it includes {name}, which is not in the app's folder");
                    return Err(PlanError::invalid(path, reason));
                }
            }
        } else if let Some(name) = option("-f", "--find-links") {
            let candidates = [directory, ""].map(|base| resolve(base, name));
            inputs.extend(candidates.into_iter().flatten().find(|path| source.has(path)));
        } else if let Some(package) = option("-e", "--editable").and_then(local_package) {
            inputs.extend(PROJECT_FILES.iter().filter_map(|file| resolve(&package, file)));
        } else if line.starts_with('.') || line.contains('/') || line.ends_with(".whl") {
            inputs.extend(local_package(line).filter(|path| source.has(path)));
        }
    }
    Ok(())
}

/// The path in a requirement such as `./lib[extra]` or `lib @ file:lib`.
fn local_package(requirement: &str) -> Option<String> {
    let path = requirement.split_once("file:").map_or(requirement, |(_, path)| path);
    resolve("", path.split(['[', ';', '#']).next()?.trim()).filter(|path| !path.contains(':'))
}

/// The paths and contents of the files that look like Django settings.
pub fn django_settings(source: &dyn Source) -> Vec<(String, String)> {
    let children = |directory: &str| -> Vec<String> {
        let names = source.list(directory).into_iter().filter(|name| !name.starts_with('.'));
        names.filter_map(|name| resolve(directory, &name)).collect()
    };
    let packages = [vec![String::new()], children(""), children("src")].concat();
    let named_settings =
        |path: &String| path.rsplit('/').next().is_some_and(|name| name.contains("settings"));
    let modules = packages.iter().flat_map(|package| children(package)).filter(named_settings);
    let mut paths: Vec<_> =
        modules.flat_map(|path| [children(&path), vec![path]].concat()).collect();
    paths.retain(|path| path.ends_with(".py"));
    paths.sort_unstable();
    paths.dedup();
    let read = |path: String| source.text(&path).ok()?.map(|text| (path, text));
    paths.into_iter().take(32).filter_map(read).collect()
}

fn assigns(settings: &str, name: &str) -> bool {
    settings.lines().any(|line| line.trim_start().starts_with(name))
}
