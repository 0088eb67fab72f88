//! The sources of roots that an operator can name.

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

/// Where a root comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ImageSource {
    /// A directory or a tar with a root in it.
    Root(PathBuf),
    /// `oci:DIR[:TAG]`: an OCI image layout.
    Layout {
        /// The directory of the layout.
        directory: PathBuf,
        /// Which image of the layout to take; `None`: the only one.
        tag: Option<String>,
    },
    /// `oci-archive:FILE[:TAG]` or `docker-archive:FILE[:TAG]`: a tar with such a layout, or the output of `docker
    /// save`.
    Archive {
        /// The tar.
        file: PathBuf,
        /// Which image of the tar to take; `None`: the only one.
        tag: Option<String>,
    },
    /// `docker://[HOST[:PORT]/]NAME[:TAG|@DIGEST]`: an image in a registry, without its scheme.
    Registry(String),
}

/// The text names no source.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "`{0}` is not a source: use a recipe (.toml), a directory, a tar, oci:DIR[:TAG], oci-archive:FILE[:TAG], docker-archive:FILE[:TAG] or docker://[HOST/]NAME[:TAG|@DIGEST]"
)]
pub struct SourceError(String);

impl FromStr for ImageSource {
    type Err = SourceError;

    fn from_str(text: &str) -> Result<Self, SourceError> {
        let with_tag = |rest: &str| {
            let tagged =
                rest.rsplit_once(':').filter(|(_, tag)| !tag.contains('/') && !Path::new(rest).exists());
            tagged.map_or((PathBuf::from(rest), None), |(path, tag)| (path.into(), Some(tag.to_owned())))
        };
        if let Some(image) = text.strip_prefix("docker://").filter(|image| !image.is_empty()) {
            return Ok(Self::Registry(image.to_owned()));
        }
        if let Some(rest) = text.strip_prefix("oci:") {
            let (directory, tag) = with_tag(rest);
            return Ok(Self::Layout { directory, tag });
        }
        if let Some(rest) =
            ["oci-archive:", "docker-archive:"].iter().find_map(|start| text.strip_prefix(start))
        {
            let (file, tag) = with_tag(rest);
            return Ok(Self::Archive { file, tag });
        }
        let path = PathBuf::from(text);
        if path.join("oci-layout").is_file() {
            return Ok(Self::Layout { directory: path, tag: None });
        }
        let scheme = text.split_once(':').is_some_and(|(start, _)| !start.contains('/'));
        if scheme && !path.exists() { Err(SourceError(text.to_owned())) } else { Ok(Self::Root(path)) }
    }
}

impl fmt::Display for ImageSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (start, path, tag) = match self {
            Self::Root(path) => ("", path, &None),
            Self::Layout { directory, tag } => ("oci:", directory, tag),
            Self::Archive { file, tag } => ("oci-archive:", file, tag),
            Self::Registry(image) => return write!(f, "docker://{image}"),
        };
        write!(f, "{start}{}", path.display())?;
        tag.as_ref().map_or(Ok(()), |tag| write!(f, ":{tag}"))
    }
}
