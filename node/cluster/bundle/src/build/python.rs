//! Python: a virtual environment in `.venv`, and Django's static files.

use serde_json::Value;

use super::source::{broken_lock, resolve, strings};
use super::version::{Dialect, Wanted, version_file};
use super::{Phase, PlanError, Source, Step};

const LIBRARY: &str = include_str!("python.sh");
const PROJECT_FILES: [&str; 3] = ["pyproject.toml", "setup.cfg", "setup.py"];
const MAX_INPUTS: usize = 500;

pub(super) fn steps(source: &dyn Source) -> Result<Vec<Step>, PlanError> {
    let pyproject = source.toml("pyproject.toml")?.unwrap_or_default();
    let package = Package::detect(source, &pyproject);
    let mut inputs = Vec::from(PROJECT_FILES.map(str::to_owned));
    let mut words = vec!["python_install", package.mode()];
    let origin = if source.has("uv.lock") {
        inputs.extend(uv_inputs(source, &pyproject).map_err(broken_lock("uv lock"))?);
        words.push("from_uv_lock");
        "uv.lock"
    } else if source.toml("poetry.lock").map_err(broken_lock("poetry lock"))?.is_some() {
        inputs.push("poetry.lock".into());
        words.push("from_poetry_lock");
        "poetry.lock"
    } else if source.has("requirements.txt") {
        inputs.clear();
        requirement_inputs(source, "requirements.txt", &mut inputs)?;
        words = vec!["python_install", "none", "pip_install", "-r", "requirements.txt"];
        "requirements.txt"
    } else if package != Package::None {
        let dynamic = &pyproject["tool"]["setuptools"]["dynamic"]["dependencies"]["file"];
        inputs.extend(strings(dynamic).chain(dynamic.as_str()).filter_map(|p| resolve("", p)));
        words.push("from_package");
        if pyproject.is_null() { "setup.py" } else { "pyproject.toml" }
    } else if pyproject["project"].is_object() {
        words.extend(["from_list"].into_iter().chain(dependencies(&pyproject)));
        "pyproject.toml"
    } else {
        return Ok(Vec::new());
    };
    let name = format!("install Python dependencies from {origin}");
    let mut steps = vec![
        wanted(source, &pyproject)?.check(LIBRARY, "python_check"),
        Step::call(Phase::Install, name, LIBRARY, words).installing(".venv", &inputs),
        Step::call(Phase::Compile, "compile Python bytecode", LIBRARY, ["python_compile"]),
    ];
    if let Some(manage) = ["manage.py", "src/manage.py"].into_iter().find(|path| source.has(path))
        && django_settings(source).iter().any(|(_, text)| sets_static_root(text))
    {
        let words = ["django_collectstatic", manage];
        steps.push(Step::call(Phase::Assets, "collect Django's static files", LIBRARY, words));
    }
    Ok(steps)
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

fn wanted(source: &dyn Source, pyproject: &Value) -> Result<Wanted, PlanError> {
    let mut wanted = Wanted::any("Python");
    if let Some(text) = version_file(source, ".python-version")?.filter(|text| text != "system") {
        let version = text.trim_start_matches("cpython").trim_start_matches("python");
        wanted.pin(".python-version", version.trim_start_matches(['-', '@']), 2)?;
    } else if let Some(text) = version_file(source, "runtime.txt")? {
        wanted.pin("runtime.txt", text.trim_start_matches("python-"), 2)?;
    } else {
        wanted.pin_from_tool_versions(source, "python", 2)?;
    }
    let poetry = &pyproject["tool"]["poetry"]["dependencies"]["python"];
    wanted.constrain("pyproject.toml", poetry.as_str(), Dialect::Npm)?;
    let required = pyproject["project"]["requires-python"].as_str();
    wanted.constrain("pyproject.toml", required, Dialect::Other)?;
    Ok(wanted)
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
        let is_name = |c: &char| c.is_ascii_alphanumeric() || "-_.".contains(*c);
        let name: String = requirement.trim().chars().take_while(is_name).collect();
        let name = name.to_ascii_lowercase().replace(['_', '.'], "-");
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
fn requirement_inputs(
    source: &dyn Source,
    path: &str,
    inputs: &mut Vec<String>,
) -> Result<(), PlanError> {
    if inputs.iter().any(|input| input == path) {
        return Ok(());
    }
    inputs.push(path.to_owned());
    let directory = path.rsplit_once('/').map_or("", |(directory, _)| directory);
    for line in source.merged_text(path)?.unwrap_or_default().lines() {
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
                Some(included) => requirement_inputs(source, &included, inputs)?,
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

fn sets_static_root(settings: &str) -> bool {
    settings.lines().any(|line| line.trim_start().starts_with("STATIC_ROOT"))
}
