//! Combines the user's `rung.toml` with an image's configuration.

use std::collections::BTreeMap;
use std::path::Path;

use rung_bundle::manifest::MAX_BYTES;
use rung_bundle::{Manifest, ManifestError, check_variable, parse_manifest, text};
use rung_proto::Digest;
use serde::Deserialize;
use toml::de::DeTable;
use toml::{Table, Value};

use crate::{Config, ImageError};

/// How a release is stored and run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mode {
    /// An ordinary process of the app's user, which owns every file.
    Process,
    Container,
}

/// The keys of `[image]` that only `ctl` reads. Paths are relative to the manifest.
#[derive(Clone, PartialEq, Eq, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Recipe {
    pub dockerfile: Option<String>,
    pub context: Option<String>,
    pub target: Option<String>,
    pub args: BTreeMap<String, String>,
    /// For `RUN --mount=type=secret`, by ID.
    pub secrets: BTreeMap<String, Secret>,
    /// For `RUN --mount=type=ssh`: `default`, or `ID=PATH`.
    pub ssh: Vec<String>,
    pub reference: Option<String>,
    /// Local files and directories, by their path in the image.
    pub copy: BTreeMap<String, String>,
    /// `[static] dir`, if the image supplies it.
    #[serde(skip)]
    pub static_dir: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Secret {
    File(String),
    /// A variable of `ctl`'s environment.
    Env(String),
    #[serde(skip)]
    Value(String),
}

const RECIPE_KEYS: [&str; 8] =
    ["secrets", "ssh", "dockerfile", "context", "target", "args", "reference", "copy"];
/// The longest duration that a manifest accepts.
const MAX_MS: i64 = 3_600_000;

#[derive(Deserialize)]
struct Sections {
    #[serde(default)]
    image: Recipe,
}

/// A valid `rung.toml`, except that `[web] command` may be missing.
#[derive(Clone, Debug)]
pub struct Template {
    table: Table,
    /// The file as parsed, with placeholders for the image and a missing command.
    pub manifest: Manifest,
    pub recipe: Recipe,
    needs_command: bool,
}

impl Template {
    /// Whether a `rung.toml` has an `[image]` section that `ctl` must complete.
    pub fn applies_to(bytes: &[u8]) -> bool {
        let table = text::decode(bytes).ok().and_then(|text| text.parse::<Table>().ok());
        let image = table.as_ref().and_then(|table| table.get("image"));
        image.is_some_and(|image| image.get("layer").or(image.get("layers")).is_none())
    }

    /// # Errors
    /// When the file is invalid. Line numbers refer to the user's file.
    pub fn read(bytes: &[u8]) -> Result<Self, ManifestError> {
        let error = |line, message: &str| ManifestError { line, message: message.to_owned() };
        if bytes.len() > MAX_BYTES {
            return Err(error(None, "the file is larger than 64 KiB"));
        }
        let text = text::decode(bytes).map_err(|it| error(Some(it.line), &it.what()))?;
        let syntax = |it: toml::de::Error| {
            error(it.span().map(|span| line_at(&text, span.start)), it.message())
        };
        let spanned = DeTable::parse(&text).map_err(syntax)?.into_inner();
        let mut recipe = toml::from_str::<Sections>(&text).map_err(syntax)?.image;
        let get = |section: &str, key: &str| spanned.get(section)?.get_ref().get(key);
        let any = |keys: &[&str]| keys.iter().find_map(|key| get("image", key));
        let conflicts = [
            (any(&["layer", "layers"]), "`ctl deploy` generates this key; remove it"),
            match recipe.dockerfile {
                Some(_) => (any(&["reference"]), "set either dockerfile or reference"),
                None => (
                    any(&["context", "target", "args", "secrets", "ssh"]),
                    "this key needs dockerfile",
                ),
            },
            (spanned.get("build"), "an image is already built; remove [build]"),
            (get("web", "document_root"), "an image runs its own web server"),
        ];
        if let Some((Some(value), message)) = conflicts.iter().find(|it| it.0.is_some()) {
            return Err(error(Some(line_at(&text, value.span().start)), message));
        }
        let mut table: Table = text.parse().map_err(syntax)?;
        if let Some(Value::Table(image)) = table.get_mut("image") {
            image.retain(|key, _| !RECIPE_KEYS.contains(&key));
        }
        let has = |key: &str| table.contains_key(key);
        let is_web = has("web") || has("domain") || !(has("worker") || has("cron"));
        let needs_command = is_web && get("web", "command").is_none();

        let mut complete = table.clone();
        set_default(&mut complete, "image", "layer", Digest([0; 32]).to_string());
        set_default(&mut complete, "image", "container", true);
        if needs_command {
            set_default(&mut complete, "web", "command", "x");
        }
        let complete = complete.to_string();
        let manifest = parse_manifest(&complete).map_err(|it| {
            let position = DeTable::parse(&complete).ok().and_then(|generated| {
                let is_at_error = |offset| Some(line_at(&complete, offset)) == it.line;
                locate(generated.get_ref(), &spanned, &is_at_error)
            });
            error(position.map(|offset| line_at(&text, offset)), &it.message)
        })?;
        recipe.static_dir = manifest.release_files().map(|files| files.dir.clone());
        Ok(Self { table, manifest, recipe, needs_command })
    }

    /// Selects the mode, given the cluster's default for `container`.
    pub fn mode(&self, default: bool) -> Mode {
        match self.image_key("container").and_then(Value::as_bool) {
            Some(true) => Mode::Container,
            // A container cannot listen on the node's addresses.
            None if default && !self.manifest.web.allow_public_listen => Mode::Container,
            _ => Mode::Process,
        }
    }

    fn image_key(&self, key: &str) -> Option<&Value> {
        self.table.get("image")?.get(key)
    }

    pub fn app(&self) -> &str {
        &self.manifest.name
    }

    /// Adds directories to `[volume]`, unless the app has several instances or stores them already.
    pub fn add_volumes(&mut self, mut dirs: Vec<String>) {
        let is_shared = self.manifest.workers.values().any(|it| it.instances.max > 1);
        // A directory precedes those inside it.
        dirs.sort();
        for dir in dirs {
            if is_shared || self.stores(&dir) || self.manifest.add_volume_dir(&dir).is_err() {
                continue;
            }
            let section = self.table.entry("volume").or_insert_with(|| Table::new().into());
            if let Value::Table(section) = section {
                section.insert("dirs".to_owned(), self.manifest.volume_dirs().to_vec().into());
            }
        }
    }

    /// Returns the `rung.toml` to deploy. The user's settings take precedence.
    ///
    /// # Errors
    /// When neither has a command, or the image's settings exceed the manifest's limits.
    pub fn complete(
        &self,
        config: &Config,
        layers: &[Digest],
        mode: Mode,
    ) -> Result<String, ImageError> {
        let table = &mut self.table.clone();
        match &Vec::from_iter(layers.iter().map(Digest::to_string))[..] {
            [layer] => set_default(table, "image", "layer", layer.as_str()),
            layers => set_default(table, "image", "layers", layers.to_vec()),
        }
        set_default(table, "image", "workdir", config.workdir.as_str());
        if mode == Mode::Container {
            self.add_container(table, config);
        } else if let Some(Value::Table(image)) = table.get_mut("image") {
            image.remove("container");
        }
        if self.needs_command {
            set_default(table, "web", "command", self.command(config, mode)?);
        }
        let exposed = config.tcp_ports.first().copied().filter(|_| config.tcp_ports.len() == 1);
        // An image's health check often names the default of its PORT.
        let preset = config.env.get("PORT").filter(|_| mode == Mode::Container);
        if let Some(port @ 1..) = exposed.or_else(|| preset?.parse().ok())
            && self.takes_port()
        {
            set_default(table, "web", "port", i64::from(port));
        }
        for (name, value) in &config.env {
            if check_variable(name, value).is_ok() {
                set_default(table, "env", name, value.as_str());
            }
        }
        let text = table.to_string();
        parse_manifest(&text).map_err(|error| ImageError::Settings(error.message))?;
        Ok(text)
    }

    fn add_container(&self, table: &mut Table, config: &Config) {
        let check = &config.healthcheck;
        let time = |ms: i64| Value::from(format!("{}ms", ms.min(MAX_MS)));
        let [interval, timeout, start] =
            [check.interval, check.timeout, check.start_period].map(|ns| ns / 1_000_000);
        let text = |text: &str| (!text.is_empty()).then(|| Value::from(text));
        for (key, value) in [
            ("container", Some(Value::from(true))),
            ("entrypoint", Some(config.entrypoint.clone().into())),
            ("user", text(&config.user)),
            ("stop_signal", text(&config.stop_signal)),
            ("healthcheck", check.test.clone().map(Value::from)),
            ("health_interval", (interval > 0).then(|| time(interval))),
            ("health_timeout", (timeout > 0).then(|| time(timeout))),
            ("health_retries", (check.retries > 0).then(|| check.retries.into())),
        ] {
            if let Some(value) = value {
                set_default(table, "image", key, value);
            }
        }
        if start > 0 && self.manifest.has_web() {
            let usual = self.manifest.web.start_timeout().as_millis() as i64;
            set_default(table, "web", "start_timeout", time(start + usual));
        }
    }

    /// The image's command. In a container, the node prepends the entry point.
    fn command(&self, config: &Config, mode: Mode) -> Result<String, ImageError> {
        let entrypoint = match self.image_key("entrypoint").and_then(Value::as_array) {
            // As under Docker, another entry point discards CMD.
            Some(own) if !own.is_empty() => return Ok(shell_line(&[])),
            Some(_) => &[][..],
            None => &config.entrypoint[..],
        };
        match [entrypoint, &config.command[..]].concat() {
            argv if argv.iter().all(String::is_empty) => Err(ImageError::NoCommand),
            _ if mode == Mode::Container => Ok(shell_line(&config.command)),
            argv => Ok(shell_line(&argv)),
        }
    }

    /// The image's settings that the app cannot rely on.
    pub fn warnings(&self, config: &Config) -> Vec<String> {
        let mut warnings = Vec::new();
        if config.tcp_ports.len() > 1 && self.takes_port() {
            warnings.push(format!(
                "the image exposes the ports {:?}; set [web] port unless it listens on $PORT",
                config.tcp_ports
            ));
        }
        let lost: Vec<_> = config.volumes.iter().filter(|path| !self.stores(path)).collect();
        if !lost.is_empty() {
            warnings.push(format!(
                "the image declares the volumes {lost:?}; files written there have no backup \
                 and can be lost, unless `dirs` in [volume] or [files] lists them"
            ));
        }
        warnings
    }

    fn stores(&self, path: &str) -> bool {
        let sections = ["files", "volume"].into_iter();
        let dirs = sections.filter_map(|name| self.table.get(name)?.get("dirs")?.as_array());
        dirs.flatten().filter_map(Value::as_str).any(|dir| Path::new(path).starts_with(dir))
    }

    fn takes_port(&self) -> bool {
        let web = &self.manifest.web;
        self.manifest.has_web() && web.port.is_none() && !web.allow_public_listen
    }
}

fn set_default(table: &mut Table, section: &str, key: &str, value: impl Into<Value>) {
    if let Value::Table(section) = table.entry(section).or_insert_with(|| Table::new().into()) {
        section.entry(key).or_insert(value.into());
    }
}

fn line_at(text: &str, offset: usize) -> usize {
    text.bytes().take(offset).filter(|byte| *byte == b'\n').count() + 1
}

/// Finds a key of `generated` by its offset, and returns the offset of the same key in `own`.
fn locate(
    generated: &DeTable<'_>,
    own: &DeTable<'_>,
    is_wanted: &dyn Fn(usize) -> bool,
) -> Option<usize> {
    generated.iter().find_map(|(key, value)| {
        let (own_key, own_value) = own.iter().find(|it| it.0.get_ref() == key.get_ref())?;
        let tables = value.get_ref().as_table().zip(own_value.get_ref().as_table());
        let nested = tables.and_then(|(generated, own)| locate(generated, own, is_wanted));
        nested.or_else(|| is_wanted(key.span().start).then(|| own_key.span().start))
    })
}

/// With `exec`, the program replaces the shell and receives signals directly.
fn shell_line(argv: &[String]) -> String {
    let quote = |word: &String| {
        // A command cannot contain the tabs and line breaks of a script.
        if word.contains(['\t', '\n']) {
            let escaped = word.replace('\\', r"\\").replace('\t', r"\t").replace('\n', r"\n");
            return format!("\"$(printf %b '{}')\"", escaped.replace('\'', r"'\''"));
        }
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./=:,@%+".contains(c);
        match !word.is_empty() && word.chars().all(is_plain) {
            true => word.clone(),
            false => format!("'{}'", word.replace('\'', r"'\''")),
        }
    };
    argv.iter().fold("exec".to_owned(), |line, word| format!("{line} {}", quote(word)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD: &str = "name = 'shop'\ndomain = 'shop.test'\n";

    fn completed(text: &str) -> Manifest {
        let json = serde_json::json!({ "os": "linux", "architecture": "amd64", "config": {
            "Entrypoint": ["serve"], "Cmd": ["it's $HOME", ""], "WorkingDir": "/srv",
            "Env": ["A=image", "B=x\"\ny", "PORT=1", "RUNG_X=1", "a.b=1"],
            "ExposedPorts": { "80/tcp": {} }, "User": "app", "StopSignal": "SIGQUIT",
            "Healthcheck": { "Test": ["CMD-SHELL", "a || b"], "StartPeriod": 2_000_000_000 },
        }});
        let config = crate::oci::parse_config(json.to_string().as_bytes(), "amd64").unwrap().0;
        let template = Template::read(text.as_bytes()).unwrap();
        let mode = template.mode(false);
        parse_manifest(&template.complete(&config, &[Digest([7; 32])], mode).unwrap()).unwrap()
    }

    #[test]
    fn a_container_takes_the_settings_of_the_image() {
        let text = format!("{HEAD}[image]\ndockerfile = 'D'\nargs.A = 'b'\ncontainer = true\n");
        let Manifest { web, image, .. } = completed(&text);
        assert_eq!(web.command, r"exec 'it'\''s $HOME' ''");
        assert_eq!(web.start_timeout_ms, Some(122_000));
        let it = image.unwrap().container.unwrap();
        assert_eq!((&*it.user, &*it.entrypoint[0], it.stop_signal), ("app", "serve", 3));
        assert_eq!(it.healthcheck.unwrap().command, ["/bin/sh", "-c", "a || b"]);
        assert_eq!(completed(&format!("{text}entrypoint = ['own']")).web.command, "exec");
    }

    #[test]
    fn the_image_supplies_what_the_user_did_not_set() {
        for web in
            ["", "[web]", "[ web ] # x\r\ncpu = 1", "web = {}", "web = { cpu = 1 }", "web.cpu = 1"]
        {
            let manifest = completed(&format!("\u{feff}{HEAD}{web}"));
            assert_eq!(manifest.web.command, r"exec serve 'it'\''s $HOME' ''", "{web}");
            assert_eq!(manifest.web.port, Some(80));
            assert_eq!(manifest.env.into_values().collect::<Vec<_>>(), ["image", "x\"\ny"]);
            assert_eq!(manifest.image.unwrap().workdir, "/srv");
        }
        let own = "[web]\ncommand = 'own'\nallow_public_listen = true\n[env]\nA = { from = 'C' }";
        let manifest = completed(&format!("{HEAD}{own}"));
        assert_eq!((manifest.web.command.as_str(), manifest.web.port), ("own", None));
        assert!(!manifest.env.contains_key("A"));
        assert!(!completed("name = 'a'\n[worker.w]\ncommand = 'x'").has_web());
    }

    #[test]
    fn a_script_of_several_lines_passes_through_the_shell_unchanged() {
        let argv = ["printf", "%s", "a\t'b' \\n \"$c\"\n%d"].map(String::from);
        let line = shell_line(&argv);
        let output = std::process::Command::new("sh").args(["-c", &line]).output().unwrap();
        assert!(!line.contains(char::is_control) && output.stdout == argv[2].as_bytes(), "{line}");
    }

    #[test]
    fn only_volumes_outside_the_stored_directories_are_lost() {
        let text = format!("{HEAD}[files]\ndirs = ['/data/']");
        assert_eq!(completed(&text).bucket.unwrap().dirs, ["/data"]);
        let volumes = ["/data", "/data/a", "/database"].map(String::from).into();
        let config = Config { volumes, ..Config::default() };
        let warnings = Template::read(text.as_bytes()).unwrap().warnings(&config);
        assert!(warnings[0].contains(r#"["/database"]"#), "{warnings:?}");
    }

    #[test]
    fn the_volumes_of_an_image_are_added_only_for_a_single_instance() {
        for (rest, expected) in [
            ("", &["/data", "/log"][..]),
            ("[volume]\ndirs = ['/own', '/data/a']", &["/own", "/data", "/log"]),
            ("[files]\ndirs = ['/data']", &["/log"]),
            ("[web]\ninstances = 2", &[]),
            ("[worker.w]\ncommand = 'x'\ninstances = '0..4'", &[]),
        ] {
            let mut template = Template::read(format!("{HEAD}{rest}").as_bytes()).unwrap();
            template.add_volumes(["/log", "/data/b", "/data", "/"].map(String::from).into());
            let config = Config { command: vec!["x".into()], ..Config::default() };
            let config = Config { workdir: "/".into(), ..config };
            let text = template.complete(&config, &[Digest([7; 32])], Mode::Process).unwrap();
            assert_eq!(parse_manifest(&text).unwrap().volume_dirs(), expected, "{rest}");
        }
    }

    #[test]
    fn errors_name_the_lines_of_the_users_file() {
        for (rest, line) in [
            ("[db]\nreplicas = 9\n[web]", 4),
            ("[web]\nhealth = 'up'", 4),
            ("[web]\n\n[env]\nPORT = 1", 6),
            ("web.health = 'up'", 3),
            ("web = { health = 'up' }", 3),
            ("[db]\nreplicas = 9", 4),
            ("\n[build]", 4),
            ("[image]\ndockerfile = 'a'\nreference = 'b'", 5),
            ("[image]\nreference = 'b'\ndockerfil = 'a'", 5),
            ("[web]\n= 1", 4),
        ] {
            let error = Template::read(format!("{HEAD}{rest}").as_bytes()).unwrap_err();
            assert_eq!(error.line, Some(line), "{rest}: {error}");
        }
    }
}
