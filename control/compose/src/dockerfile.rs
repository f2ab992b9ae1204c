//! What a Dockerfile declares about running its image. Base images are not consulted.

use crate::interpolate::{Lookups, Variables, interpolate};
use crate::text::{groups, is, join};

const MAX_INSTRUCTIONS: usize = 2000;
const MAX_STAGES: usize = 64;
const MAX_ENTRIES: usize = 256;

pub const PRODUCTION: &str = r"(^|[/._-])(prod|production)($|[/._-])|[._-]deploy\.";
/// The start of a server that reloads code or shows debugging pages.
pub const DEVELOPMENT_SERVER: &str = r"\b(runserver(_plus)?|nodemon|ts-node-dev|webpack-dev-server|watchmedo|debugpy|flask (--\S+ \S+ )?run|(ng|artisan|vue-cli-service) serve|(npm|yarn|pnpm|bun)( run)? (start:)?(dev|watch)|(next|nuxt|astro|fastapi|vite) dev|(cargo|dotnet|tsx) watch|bin/dev)\b| --(reload|watch|debug)( |$)";

#[derive(Clone, Default)]
pub struct Stage {
    pub name: String,
    pub base: String,
    pub workdir: String,
    /// Where the whole build context is copied.
    pub source_directory: Option<String>,
    pub entrypoint: Option<Vec<String>>,
    pub command: Vec<String>,
    pub ports: Vec<u16>,
    pub volumes: Vec<String>,
    pub env: Variables,
}

impl Stage {
    /// Reads the last stage, or one named for production.
    pub fn read(text: &str) -> Option<Self> {
        let (mut stages, mut defaults) = (Vec::<Self>::new(), Variables::new());
        let mut inherits_command = true;
        for line in instructions(text) {
            let Some([keyword, rest]) = groups(r"^\s*(\w+)\s+(?:--\S+\s+)*(.*)", &line) else {
                continue;
            };
            let mut known = defaults.clone();
            known.extend(stages.last().map(|it| it.env.clone()).unwrap_or_default());
            let list = serde_json::from_str::<Vec<String>>(rest).ok();
            let words = list.clone().or_else(|| shlex::split(rest)).into_iter().flatten();
            let words: Vec<_> = words
                .take(MAX_ENTRIES)
                .map(|it| interpolate(&it, &known, &mut Lookups::default()).unwrap_or(it))
                .collect();
            let pairs = words.iter().filter_map(|it| it.split_once('='));
            let pairs = pairs.map(|(name, value)| (name.to_owned(), value.to_owned()));
            let argv = list.unwrap_or_else(|| ["/bin/sh", "-c", rest].map(String::from).into());
            match (keyword.to_uppercase().as_str(), stages.last_mut(), &words[..]) {
                ("ARG" | "ENV", ..) if known.len() > MAX_ENTRIES => {}
                ("ARG", ..) => defaults.extend(pairs),
                ("FROM", _, [base, alias @ ..]) => {
                    let parent =
                        stages.iter().find(|it| it.name.eq_ignore_ascii_case(base)).cloned();
                    let parent = parent.unwrap_or(Self { base: base.clone(), ..Self::default() });
                    stages.truncate(MAX_STAGES);
                    stages.push(Self { name: alias.last().cloned().unwrap_or_default(), ..parent });
                    inherits_command = true;
                }
                ("ENV", Some(stage), [name, value @ ..]) if !name.contains('=') => {
                    stage.env.insert(name.clone(), value.join(" "));
                }
                ("ENV", Some(stage), _) => stage.env.extend(pairs),
                ("WORKDIR", Some(stage), [path]) => {
                    stage.workdir = join("/", &join(&stage.workdir, path))
                }
                ("COPY" | "ADD", Some(stage), [from, to]) if join("", from).is_empty() => {
                    stage.source_directory = Some(join("/", &join(&stage.workdir, to)));
                }
                ("EXPOSE", Some(stage), _) => stage.ports.extend(
                    words.iter().filter_map(|it| it.trim_end_matches("/tcp").parse::<u16>().ok()),
                ),
                ("VOLUME", Some(stage), _) => {
                    stage.volumes.extend(words.iter().map(|it| join("/", it)))
                }
                ("CMD", Some(stage), _) => (stage.command, inherits_command) = (argv, false),
                ("ENTRYPOINT", Some(stage), _) => {
                    stage.entrypoint = Some(argv);
                    stage.command.retain(|_| !inherits_command);
                }
                _ => {}
            }
        }
        let last = stages.pop()?;
        let is_for_work = is("^(dev|test|lint)", &last.name) || !last.is_for_production();
        let production =
            stages.into_iter().rfind(|it| is(PRODUCTION, &it.name) && it.is_for_production());
        Some(production.filter(|_| is_for_work).unwrap_or(Self { name: String::new(), ..last }))
    }

    /// Whether the image starts a program that is neither a development server nor a prompt.
    pub fn is_for_production(&self) -> bool {
        let line =
            [self.entrypoint.clone().unwrap_or_default(), self.command.clone()].concat().join(" ");
        let bare =
            r"(^|/)(python|uv|node|bun|ruby|golang|rust|debian|ubuntu|alpine|scratch)(:|@|$)";
        !(is(DEVELOPMENT_SERVER, &line)
            || is(r"^(/bin/)?(ba)?sh$", &line)
            || line.is_empty() && is(bare, &self.base))
    }
}

/// Joins continued lines, and drops comments and here-documents.
fn instructions(text: &str) -> Vec<String> {
    let mut lines = text.lines().filter(|it| !it.trim().is_empty() && !it.trim().starts_with('#'));
    let (mut all, mut current) = (Vec::new(), String::new());
    while let Some(line) = lines.next().map(str::trim_end).filter(|_| all.len() < MAX_INSTRUCTIONS)
    {
        current += line.strip_suffix('\\').unwrap_or(line);
        if !line.ends_with('\\') {
            if let Some([end]) = groups(r#"\s<<-?["']?([a-z]\w*)"#, &current) {
                lines.find(|it| it.trim() == end);
            }
            all.push(std::mem::take(&mut current));
        }
    }
    all
}
