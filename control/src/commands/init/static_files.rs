//! The `[static]` section that `ctl init` writes or suggests.

use std::collections::BTreeMap;

use toml::Value;

const ALL_FILES: &str = "*";

#[derive(Clone, Default)]
pub struct StaticFiles {
    pub dir: String,
    pub path: String,
    fallback: Option<String>,
    /// Whether these files are the whole app.
    pub is_site: bool,
    /// Patterns of the files whose names change with their content.
    pub immutable: Vec<String>,
    /// The paths that the app serves itself.
    pub except: Vec<String>,
    pub headers: BTreeMap<&'static str, String>,
    pub immutable_headers: BTreeMap<&'static str, String>,
    pub omits_charset: bool,
    /// Why the section is commented out.
    pub doubt: Option<&'static str>,
}

impl StaticFiles {
    pub fn assets(dir: &str, path: &str) -> Self {
        Self { dir: dir.to_owned(), path: path.to_owned(), ..Self::default() }
    }

    pub fn site(dir: &str, path: &str, fallback: Option<&str>) -> Self {
        Self { fallback: fallback.map(str::to_owned), is_site: true, ..Self::assets(dir, path) }
    }

    pub fn all_immutable(self) -> Self {
        Self { immutable: vec![ALL_FILES.to_owned()], ..self }
    }

    /// Sets `Cache-Control` for all files. An empty value omits the header.
    pub fn cache_all(&mut self, value: &str) {
        for headers in [&mut self.headers, &mut self.immutable_headers] {
            headers.insert("Cache-Control", value.to_owned());
        }
    }

    pub fn note(&self) -> String {
        let Self { dir, path, .. } = self;
        match self.doubt {
            None => format!(
                "[static] makes every file in {dir} public at {path}, without the app's login."
            ),
            Some(doubt) => format!(
                "After a deploy, open tabs can miss the files in {dir}. [static] would retain them and\n\
                 make them public. It is commented out, because {doubt}."
            ),
        }
    }

    pub fn section(&self) -> String {
        let immutable = match self.immutable.as_slice() {
            [] => None,
            [only] if only == ALL_FILES => Some(Value::from(true)),
            patterns => Some(Value::from(patterns.to_vec())),
        };
        let table = |it: &BTreeMap<&str, String>| (!it.is_empty()).then(|| Value::from(it.clone()));
        let keys = [
            ("dir", Some(Value::from(self.dir.as_str()))),
            ("path", Some(Value::from(self.path.as_str()))),
            ("fallback", self.fallback.as_deref().map(Value::from)),
            ("except", (!self.except.is_empty()).then(|| Value::from(self.except.clone()))),
            ("immutable", immutable),
            ("charset", self.omits_charset.then(|| Value::from(false))),
            ("headers", table(&self.headers)),
            (
                "immutable_headers",
                table(&self.immutable_headers).filter(|_| !self.immutable.is_empty()),
            ),
        ];
        let prefix = if self.doubt.is_some() { "# " } else { "" };
        let lines =
            keys.into_iter().filter_map(|(key, it)| Some(format!("\n{prefix}{key} = {}", it?)));
        format!(
            "# Public files, served by the load balancers.\n{prefix}[static]{}",
            String::from_iter(lines)
        )
    }
}
