//! Combines the user's `rung.toml` with an image's configuration.

use std::path::Path;

use rung_bundle::manifest::MAX_BYTES;
use rung_bundle::{Manifest, ManifestError, check_variable, parse_manifest, text};
use rung_proto::Digest;
use toml::de::DeTable;
use toml::{Table, Value};

use crate::{Config, ImageError};

/// A valid `rung.toml`, except that `[web] command` may be missing.
#[derive(Clone, Debug)]
pub struct Template {
    table: Table,
    /// The file as parsed, with placeholders for the image and a missing command.
    pub manifest: Manifest,
    needs_command: bool,
}

impl Template {
    /// # Errors
    /// When the file is invalid. Line numbers refer to the user's file.
    pub fn read(bytes: &[u8]) -> Result<Self, ManifestError> {
        let error = |line, message: &str| ManifestError { line, message: message.to_owned() };
        if bytes.len() > MAX_BYTES {
            return Err(error(None, "the file is larger than 64 KiB"));
        }
        let text = text::decode(bytes).map_err(|it| error(Some(it.line), &it.what()))?;
        let line_at = |offset: usize| text.bytes().take(offset).filter(|b| *b == b'\n').count() + 1;
        let syntax =
            |it: toml::de::Error| error(it.span().map(|span| line_at(span.start)), it.message());
        let spanned = DeTable::parse(&text).map_err(syntax)?.into_inner();
        let web = spanned.get("web").map(|web| web.get_ref());
        let conflicts = [
            (spanned.get("image"), "`ctl deploy --image` generates [image]; remove it"),
            (spanned.get("build"), "an image is already built; remove [build]"),
            (spanned.get("static"), "an image has no static files; remove [static]"),
            (web.and_then(|web| web.get("document_root")), "an image runs its own web server"),
        ];
        if let Some((Some(value), message)) = conflicts.iter().find(|it| it.0.is_some()) {
            return Err(error(Some(line_at(value.span().start)), message));
        }
        let placeholder = placeholder(&text, &spanned);
        let (offset, addition) = placeholder.unwrap_or((0, ""));
        let mut complete = text.clone();
        complete.insert_str(offset, addition);
        // Directories are absolute only in a manifest with an image.
        complete += &format!("\n[image]\nlayer = '{}'", Digest([0; 32]));
        let manifest = parse_manifest(&complete).map_err(|mut error| {
            let added = addition.matches('\n').count();
            error.line =
                error.line.map(|line| line.min(line_at(offset).max(line.saturating_sub(added))));
            error
        })?;
        let table = text.parse().map_err(syntax)?;
        Ok(Self { table, manifest, needs_command: placeholder.is_some() })
    }

    pub fn app(&self) -> &str {
        &self.manifest.name
    }

    /// The files that `[web.error_pages]` names.
    pub fn error_pages(&self) -> impl Iterator<Item = &String> {
        self.manifest.web.proxy.iter().flat_map(|proxy| proxy.error_pages.values())
    }

    /// Returns the `rung.toml` to deploy. The user's settings take precedence.
    ///
    /// # Errors
    /// When neither has a command, or the image's settings exceed the manifest's limits.
    pub fn complete(&self, config: &Config, layer: Digest) -> Result<String, ImageError> {
        let mut table = self.table.clone();
        let mut set_default = |section: &str, key: &str, value: Value| {
            let section = table.entry(section).or_insert_with(|| Table::new().into());
            if let Some(section) = section.as_table_mut() {
                section.entry(key).or_insert(value);
            }
        };
        set_default("image", "layer", layer.to_string().into());
        set_default("image", "workdir", config.workdir.as_str().into());
        if self.needs_command {
            set_default("web", "command", shell_line(&config.argv)?.into());
        }
        if let (Some(port), 1) = (config.tcp_ports.first(), config.tcp_ports.len())
            && self.takes_port()
        {
            set_default("web", "port", i64::from(*port).into());
        }
        for (name, value) in &config.env {
            if check_variable(name, value).is_ok() {
                set_default("env", name, value.as_str().into());
            }
        }
        let text = table.to_string();
        parse_manifest(&text).map_err(|error| ImageError::Settings(error.message))?;
        Ok(text)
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
                "the image declares the volumes {lost:?}; files written there are lost when the \
                 process exits, unless `dirs` in [volume] or [files] lists them"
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

/// Where and how to insert a command, if the app needs the image's. An app without `[web]` needs
/// it unless it has no domain and runs workers or cron jobs.
fn placeholder(text: &str, root: &DeTable<'_>) -> Option<(usize, &'static str)> {
    let Some((key, web)) = root.iter().find(|(key, _)| key.get_ref() == "web") else {
        let has = |key: &str| root.contains_key(key);
        let is_web = has("domain") || !(has("worker") || has("cron"));
        return is_web.then_some((text.len(), "\n[web]\ncommand = 'x'"));
    };
    let table = web.get_ref().as_table().filter(|table| !table.contains_key("command"))?;
    let (before, after) = text.split_at_checked(key.span().start)?;
    Some(if text.get(web.span())?.starts_with('{') {
        (web.span().start + 1, if table.is_empty() { "command = 'x'" } else { "command = 'x'," })
    } else if before.trim_end_matches([' ', '\t']).ends_with('[') {
        match after.find('\n') {
            Some(end) => (before.len() + end + 1, "command = 'x'\n"),
            None => (text.len(), "\ncommand = 'x'"),
        }
    } else {
        (before.len(), "web.command = 'x'\n")
    })
}

/// With `exec`, the program replaces the shell and receives signals directly.
fn shell_line(argv: &[String]) -> Result<String, ImageError> {
    let quote = |word: &String| {
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./=:,@%+".contains(c);
        match !word.is_empty() && word.chars().all(is_plain) {
            true => word.clone(),
            false => format!("'{}'", word.replace('\'', r"'\''")),
        }
    };
    // `ENTRYPOINT [""]` resets the entry point of a base image.
    let words: Vec<String> = argv.iter().skip_while(|word| word.is_empty()).map(quote).collect();
    if words.is_empty() {
        return Err(ImageError::NoCommand);
    }
    Ok(format!("exec {}", words.join(" ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD: &str = "name = 'shop'\ndomain = 'shop.test'\n";

    fn completed(text: &str) -> Manifest {
        let env = [("A", "image"), ("B", "x\"\ny"), ("PORT", "1"), ("RUNG_X", "1"), ("a.b", "1")];
        let config = Config {
            argv: ["serve", "it's $HOME", ""].map(String::from).into(),
            env: env.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
            workdir: "/srv".to_owned(),
            tcp_ports: [80].into(),
            volumes: Vec::new(),
        };
        let template = Template::read(text.as_bytes()).unwrap();
        parse_manifest(&template.complete(&config, Digest([7; 32])).unwrap()).unwrap()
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
    fn only_volumes_outside_the_stored_directories_are_lost() {
        let text = format!("{HEAD}[files]\ndirs = ['/data/']");
        assert_eq!(completed(&text).bucket.unwrap().dirs, ["/data"]);
        let config = Config {
            argv: Vec::new(),
            env: Default::default(),
            workdir: "/".to_owned(),
            tcp_ports: Default::default(),
            volumes: ["/data", "/data/a", "/database"].map(String::from).into(),
        };
        let warnings = Template::read(text.as_bytes()).unwrap().warnings(&config);
        assert!(warnings[0].contains(r#"["/database"]"#), "{warnings:?}");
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
            ("[web]\n= 1", 4),
        ] {
            let error = Template::read(format!("{HEAD}{rest}").as_bytes()).unwrap_err();
            assert_eq!(error.line, Some(line), "{rest}: {error}");
        }
    }
}
