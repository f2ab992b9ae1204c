//! The folders of one start of an instance, in `run` of the role's directory:
//!
//! - `app`: the folder that the app works in, or what it changes of it;
//! - `work`: for the overlay;
//! - `home`, with `tmp` in it.
//!
//! All of it is made anew for each start, so that no start finds what another one left.

use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, lchown, symlink};
use std::path::{Path, PathBuf};

use tracing::warn;

use crate::view::Means;

/// Makes them for an app that runs as `user`, or as this process does.
pub fn make(
    private: &Path,
    layers: &[PathBuf],
    means: Means,
    user: Option<(u32, u32)>,
) -> io::Result<()> {
    remove(private);
    // Without a view the app's user passes through here.
    let mode = if means == Means::Path { 0o711 } else { 0o700 };
    fs::DirBuilder::new().mode(mode).create(private)?;
    let home = private.join("home");
    make_own(&home, user)?;
    make_own(&home.join("tmp"), user)?;
    let app = private.join("app");
    if means == Means::Overlay {
        make_own(&private.join("work"), None)?;
        return make_own(&app, user);
    }
    // The app gets it only afterwards, or it could place links for the copy to follow.
    make_own(&app, None)?;
    for layer in layers {
        for entry in fs::read_dir(layer)? {
            let name = entry?.file_name();
            if name != rung_bundle::layer::MARKER {
                copy(&layer.join(&name), &app.join(&name))?;
            }
        }
    }
    user.map_or(Ok(()), |(uid, gid)| lchown(&app, Some(uid), Some(gid)))
}

pub fn make_own(path: &Path, user: Option<(u32, u32)>) -> io::Result<()> {
    fs::DirBuilder::new().mode(0o700).create(path)?;
    match user {
        Some((uid, gid)) => lchown(path, Some(uid), Some(gid)),
        None => Ok(()),
    }
}

/// Copies a folder with its owners and modes; links are copied, never followed. Where the
/// file system can, files share their blocks until they are changed.
pub fn copy(from: &Path, to: &Path) -> io::Result<()> {
    let metadata = fs::symlink_metadata(from)?;
    if metadata.is_dir() {
        // The layers of an image share directories.
        if !fs::symlink_metadata(to).is_ok_and(|it| it.is_dir()) {
            fs::DirBuilder::new().mode(0o700).create(to)?;
        }
        for entry in fs::read_dir(from)? {
            let name = entry?.file_name();
            copy(&from.join(&name), &to.join(&name))?;
        }
        fs::set_permissions(to, metadata.permissions())?;
    } else if metadata.is_symlink() {
        symlink(fs::read_link(from)?, to)?;
    } else {
        // An earlier layer may have a link here, which `fs::copy` would follow.
        match fs::remove_file(to) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        fs::copy(from, to)?;
        fs::File::open(to)?.set_modified(metadata.modified()?)?;
    }
    let is_other = |to: &fs::Metadata| (to.uid(), to.gid()) != (metadata.uid(), metadata.gid());
    if is_other(&fs::symlink_metadata(to)?) {
        lchown(to, Some(metadata.uid()), Some(metadata.gid()))?;
        // A change of owner clears the set-user-ID and set-group-ID bits.
        if metadata.is_file() && metadata.mode() & 0o6000 != 0 {
            fs::set_permissions(to, metadata.permissions())?;
        }
    }
    Ok(())
}

/// Removes what a start left.
pub fn remove(private: &Path) {
    match fs::remove_dir_all(private) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            warn!(path = %private.display(), %error, "a private folder could not be removed");
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_layer_is_not_written_through_a_link_of_an_earlier_layer() {
        let dir = tempfile::tempdir().unwrap();
        let layers = ["first", "second"].map(|name| dir.path().join(name));
        for layer in &layers {
            fs::create_dir(layer).unwrap();
        }
        let (outside, private) = (dir.path().join("outside"), dir.path().join("run"));
        fs::write(&outside, "original").unwrap();
        symlink(&outside, layers[0].join("name")).unwrap();
        fs::write(layers[1].join("name"), "layer").unwrap();
        make(&private, &layers, Means::Path, None).unwrap();
        assert_eq!(fs::read(&outside).unwrap(), b"original");
        assert_eq!(fs::read(private.join("app/name")).unwrap(), b"layer");
    }

    #[test]
    fn a_copy_is_the_apps_own_and_the_release_stays_as_it_was() {
        let dir = tempfile::tempdir().unwrap();
        let release = dir.path().join("release");
        fs::create_dir_all(release.join("bin")).unwrap();
        fs::write(release.join("bin/run"), "one").unwrap();
        fs::set_permissions(release.join("bin/run"), fs::Permissions::from_mode(0o700)).unwrap();
        symlink("bin/run", release.join("link")).unwrap();
        symlink("/nowhere", release.join("broken")).unwrap();
        let private = dir.path().join("run");
        make(&private, std::slice::from_ref(&release), Means::Path, None).unwrap();
        let app = private.join("app");
        assert_eq!(fs::read(app.join("link")).unwrap(), b"one");
        assert_eq!(fs::metadata(app.join("bin/run")).unwrap().mode() & 0o777, 0o700);
        assert_eq!(fs::read_link(app.join("broken")).unwrap(), Path::new("/nowhere"));
        fs::write(app.join("bin/run"), "two").unwrap();
        fs::write(private.join("home/tmp/left"), "").unwrap();
        assert_eq!(fs::read(release.join("bin/run")).unwrap(), b"one");
        make(&private, std::slice::from_ref(&release), Means::Path, None).unwrap();
        assert_eq!(fs::read(app.join("bin/run")).unwrap(), b"one");
        assert!(!private.join("home/tmp/left").exists());
    }
}
