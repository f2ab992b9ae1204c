//! What an app sees of the machine's files.
//!
//! A data directory may lie where only root may pass, and a release is shared by all its
//! instances. So where this process may, each start of an app gets a view of its own: its
//! folder and its home are at paths that its user reaches on every machine, what it writes
//! into its folder stays its own, and `/etc/passwd` knows its user. Elsewhere an app works
//! in a copy of its folder, by the copy's own path.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::mounts;

/// A directory that everybody can reach. Views are mounted on it.
pub const ROOT: &str = "/run/rung";
pub const APP: &str = "/run/rung/app";
pub const HOME: &str = "/run/rung/home";
pub const CACHE: &str = "/run/rung/cache";

/// How an app's folder is made for it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Means {
    /// A view in which its changes lie over the release.
    Overlay,
    /// A view with a copy of the release: the file system has no overlays.
    Copy,
    /// A copy without a view.
    Path,
}

/// A view that the helper makes before it becomes the app.
#[derive(Serialize, Deserialize, Debug, Default)]
pub struct View {
    /// The role's directory. The other paths are relative to it, and made by this crate, so
    /// that nothing in them can be taken for an option of a mount.
    pub base: PathBuf,
    /// The unpacked release, unless `private` has a copy of it.
    pub release: Option<PathBuf>,
    /// The layers below `release`, the top one first.
    #[serde(default)]
    pub lower: Vec<PathBuf>,
    /// The build cache, which is shown at [`CACHE`].
    #[serde(default)]
    pub cache: Option<PathBuf>,
    /// Whether the node may not mount, so that the view needs a user namespace.
    #[serde(default)]
    pub user_namespace: bool,
    /// Whether the release is an image, which becomes the root file system.
    #[serde(default)]
    pub image: bool,
    /// The folders of this start, as [`crate::folders::make`] leaves them.
    pub private: PathBuf,
    /// Name of the app's user.
    pub user_name: String,
}

impl Means {
    /// Tries out what this process may do, in threads that take their mounts with them.
    /// `base` is the role's directory.
    pub fn find(base: &Path) -> Self {
        if let Err(error) = fs::create_dir_all(ROOT) {
            tracing::info!(%error, "cannot create {ROOT} for apps");
            return Means::Path;
        }
        for (means, release) in [(Means::Overlay, Some("release")), (Means::Copy, None)] {
            match try_out(base, release) {
                Ok(()) => return means,
                Err(why) => {
                    tracing::info!(?means, why, "this file system isolation mode is unavailable");
                }
            }
        }
        Means::Path
    }
}

fn try_out(base: &Path, release: Option<&str>) -> Result<(), String> {
    let scratch = tempfile_in(base).map_err(|error| error.to_string())?;
    let view = View {
        base: scratch.clone(),
        release: release.map(PathBuf::from),
        private: PathBuf::from("private"),
        user_name: "rung-view".to_owned(),
        ..View::default()
    };
    let thread = std::thread::Builder::new().name("web-view".to_owned());
    let tried = thread.spawn(move || enter(&view, (0, 0))).map_err(|error| error.to_string());
    let result = tried.and_then(|thread| {
        thread.join().unwrap_or_else(|_| Err("the probe thread panicked".into()))
    });
    // What stays is removed with everything else in `run` at the next start.
    let _ = fs::remove_dir_all(scratch);
    result
}

fn tempfile_in(base: &Path) -> io::Result<PathBuf> {
    let scratch = base.join("run").join("view");
    for folder in ["release", "private/app", "private/work", "private/home"] {
        fs::create_dir_all(scratch.join(folder))?;
    }
    Ok(scratch)
}

/// Makes the view for the calling thread, whose current directory changes.
pub(crate) fn enter(view: &View, user: (u32, u32)) -> Result<(), String> {
    let failed = |what: &'static str| move |error: io::Error| format!("cannot {what}: {error}");
    mounts::leave_shared_view().map_err(failed("create a mount namespace"))?;
    rustix::process::chdir(&view.base).map_err(|e| failed("enter the node's folder")(e.into()))?;
    mounts::mount_new("tmpfs", Path::new(ROOT), "mode=0755,size=16m")
        .map_err(failed("mount a tmpfs for the app"))?;
    for folder in [APP, HOME] {
        fs::create_dir(folder).map_err(failed("create the app's mount points"))?;
    }
    let (app, private) = (Path::new(APP), &view.private);
    match &view.release {
        Some(release) => {
            let layers = std::iter::once(release).chain(&view.lower);
            let layers: Vec<_> = layers.map(|layer| layer.to_string_lossy()).collect();
            let (release, private) = (layers.join(":"), private.display());
            let options =
                format!("lowerdir={release},upperdir={private}/app,workdir={private}/work");
            mounts::mount_new("overlay", app, &options)
                .map_err(failed("mount the overlay for the app's folder"))?;
        }
        None => mounts::bind(&private.join("app"), app)
            .map_err(failed("bind-mount the app's folder"))?,
    }
    mounts::bind(&private.join("home"), Path::new(HOME))
        .map_err(failed("bind-mount the app's home"))?;
    if let Some(cache) = &view.cache {
        let shown = fs::create_dir(CACHE).and_then(|()| mounts::bind(cache, Path::new(CACHE)));
        shown.map_err(failed("mount the build cache"))?;
    }
    name_user(&view.user_name, user).map_err(failed("add the app's user to /etc/passwd"))
}

/// Adds the app's user and group to those that the machine knows.
fn name_user(name: &str, (uid, gid): (u32, u32)) -> io::Result<()> {
    let user = format!("{name}:x:{uid}:{gid}:An app of Rung:{HOME}:/bin/sh");
    for (file, id, line) in [("passwd", uid, user), ("group", gid, format!("{name}:x:{gid}:"))] {
        let known = Path::new("/etc").join(file);
        let text = match fs::read(&known) {
            Ok(text) => text,
            // Nobody has a name on this machine.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => return Err(error),
        };
        if name_of(&text, id).is_some() {
            continue;
        }
        let ours = Path::new(ROOT).join(file);
        let mut out = OpenOptions::new().write(true).create_new(true).open(&ours)?;
        out.write_all(&text)?;
        out.write_all(if text.is_empty() || text.ends_with(b"\n") { b"" } else { b"\n" })?;
        out.write_all(format!("{line}\n").as_bytes())?;
        mounts::bind(&ours, &known)?;
    }
    Ok(())
}

/// Who has an id, by the text of `/etc/passwd` or `/etc/group`.
pub fn name_of(text: &[u8], id: u32) -> Option<String> {
    text.split(|byte| *byte == b'\n').find_map(|line| {
        let mut fields = std::str::from_utf8(line).ok()?.split(':');
        let (name, _, found) = (fields.next()?, fields.next()?, fields.next()?);
        (found.parse() == Ok(id)).then(|| name.to_owned())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_is_found_by_number() {
        let text = b"root:x:0:0:root:/root:/bin/bash\nbroken\n\xff:x:5:5\nann:x:1000:1000::/:\n";
        assert_eq!(name_of(text, 0).as_deref(), Some("root"));
        assert_eq!(name_of(text, 1000).as_deref(), Some("ann"));
        assert_eq!(name_of(text, 5), None);
        assert_eq!(name_of(b"", 0), None);
    }
}
