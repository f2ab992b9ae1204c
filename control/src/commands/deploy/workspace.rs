//! `[build] root`: deploys a whole workspace, with commands and paths that refer to one folder in it.

use std::path::{Path, PathBuf};

use rung_bundle::ignore;
use rung_proto::{Code, Failure};
use toml::{Table, Value};

use crate::commands::init::shell_word;

/// `*` stands for every key of a table.
const COMMANDS: &str = "web.command release.command build.before build.after build.command worker.*.command cron.*.command";
const PATHS: &str = "web.document_root web.error_pages.* static.dir files.dirs volume.dirs";

/// Rewrites the manifest of `folder` for the top of its workspace, and returns that.
pub fn relocate(table: &mut Table, folder: &Path) -> Result<Option<PathBuf>, Failure> {
    let root = table.get_mut("build").and_then(|it| it.as_table_mut()?.remove("root"));
    let Some(Value::String(root)) = root else { return Ok(None) };
    let invalid =
        |why: &str| Failure::new(Code::InvalidManifest, "[build] root cannot be used").because(why);
    let (own, root) =
        folder.canonicalize().ok().zip(folder.join(root).canonicalize().ok()).unwrap_or_default();
    let dir = own
        .strip_prefix(&root)
        .ok()
        .and_then(Path::to_str)
        .filter(|it| !it.is_empty() && root.join("package.json").is_file());
    let dir = dir.ok_or_else(|| invalid("it must name a parent folder with a package.json"))?;
    if own.join(ignore::FILE_NAME).exists() {
        let next = format!("move its lines to {}", root.join(ignore::FILE_NAME).display());
        return Err(invalid("the folder's own .rungignore would not apply").next(next));
    }
    let enter =
        format!("cd {} || exit; export PATH=\"$PWD/node_modules/.bin:$PATH\"; ", shell_word(dir));
    for (keys, prefix) in [(COMMANDS, enter), (PATHS, format!("{dir}/"))] {
        keys.split(' ').for_each(|key| prepend(table, key, &prefix));
    }
    Ok(Some(root))
}

fn prepend(table: &mut Table, path: &str, prefix: &str) {
    let (first, rest) = path.split_once('.').unwrap_or((path, ""));
    for (_, value) in table.iter_mut().filter(|(key, _)| first == "*" || *key == first) {
        let values = match value {
            Value::Array(items) => items,
            value => std::slice::from_mut(value),
        };
        for value in values {
            match value {
                Value::Table(table) => prepend(table, rest, prefix),
                Value::String(text) if text == "." => *text = prefix.to_owned(),
                Value::String(text) if rest.is_empty() => text.insert_str(0, prefix),
                _ => {}
            }
        }
    }
}
