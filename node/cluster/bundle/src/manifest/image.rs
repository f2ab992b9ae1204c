//! `[image]`: the root file system of an app. `ctl deploy --image` adds this section.

use rung_proto::Digest;
use serde::{Deserialize, Serialize};
use toml::Spanned;

use super::{ManifestError, Reader};
use crate::archive::check_path;

/// An OCI image that was flattened into one layer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Image {
    pub layer: Digest,
    /// The absolute path in the image where processes start.
    pub workdir: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawImage {
    layer: Spanned<String>,
    workdir: Option<Spanned<String>>,
}

pub(super) fn image(reader: Reader<'_>, raw: RawImage) -> Result<Image, ManifestError> {
    let layer = reader.read(&raw.layer, |text| {
        text.parse().map_err(|_| "expected a digest; use `ctl deploy --image`".to_owned())
    })?;
    let workdir = reader.optional(&raw.workdir, |path| match path.strip_prefix('/') {
        Some(rest) if rest.is_empty() || check_path(rest).is_ok() => Ok(path.clone()),
        _ => Err("expected an absolute path such as \"/app\"".to_owned()),
    })?;
    Ok(Image { layer, workdir: workdir.unwrap_or_else(|| "/".to_owned()) })
}
