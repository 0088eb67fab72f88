//! Reads images from a directory or an archive: OCI image layouts, and the output of `docker save`.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail, ensure};
use linux::archive::Unpacked;
use linux::file_head;
use serde::Deserialize;

use super::document::{ChosenManifest, Descriptor, Document, ImageConfig, Index, Manifest};
use super::{Digest, MAX_DOCUMENT, MAX_INDEXES, MAX_LAYERS, Opened, Platform};
use crate::progress::{Progress, Step};
use crate::root::RootSource;
use crate::space;
use crate::tar::{Kind, Member, TarError, TarReader, inside};

/// Bytes hashed at a time.
const PIECE: usize = 1 << 18;

/// An OCI image layout (OCI image specification, "Image Layout").
pub(super) struct Layout {
    pub(super) directory: PathBuf,
    pub(super) tag: Option<String>,
    /// The name of the layout, for errors.
    pub(super) name: String,
    /// The wanted variant.
    pub(super) platform: Platform,
}

impl Layout {
    /// Checks the image and returns its layers.
    pub(super) fn open(&self, progress: &dyn Progress) -> anyhow::Result<Opened> {
        let (manifest, note) = self.manifest()?;
        let config = self.document(&manifest.config, "configuration")?;
        let note =
            note.or(parse::<ImageConfig>(&config, "configuration")?.check(&self.name, &self.platform)?);
        check_count(manifest.layers.len())?;
        let size = manifest.layers.iter().map(|layer| layer.size).fold(0, u64::saturating_add);
        progress.begin(Step::Layers, Some(size));
        let layer = |descriptor: &Descriptor| {
            let path = self.blob(descriptor);
            let file = File::open(&path).with_context(|| cannot_read(&path))?;
            check_layer(file, &path, &descriptor.digest, progress)?;
            Ok(path)
        };
        let layers = manifest.layers.iter().map(layer).collect::<anyhow::Result<Vec<_>>>()?;
        progress.end();
        Ok(Opened { root: RootSource::Layers { name: self.name.clone(), layers }, note })
    }

    /// Follows indexes to the manifest for this platform. Returns it with a sentence about the choice.
    fn manifest(&self) -> anyhow::Result<(Manifest, Option<String>)> {
        let index = parse(&read(&self.directory.join("index.json"))?, "index.json")?;
        let mut chosen = self.choose(index)?;
        for _ in 0..MAX_INDEXES {
            match parse::<Document>(&self.document(&chosen.manifest, "manifest")?, "manifest")? {
                Document::Manifest(manifest) => return Ok((manifest, chosen.note)),
                Document::Index(index) => chosen = index.choose(&self.name, &self.platform)?,
                Document::Other {} => return Err(no_image(&self.name)),
            }
        }
        bail!("the image is refused: it has more than {MAX_INDEXES} indexes above its manifest")
    }

    fn blob(&self, descriptor: &Descriptor) -> PathBuf {
        self.directory.join("blobs").join(descriptor.digest.path())
    }

    /// Reads a document and checks its digest.
    fn document(&self, descriptor: &Descriptor, what: &'static str) -> anyhow::Result<Vec<u8>> {
        let bytes = read(&self.blob(descriptor))?;
        descriptor.digest.check(&bytes, &format!("its {what}"))?;
        Ok(bytes)
    }

    /// Returns the image with the right tag.
    fn choose(&self, index: Index) -> anyhow::Result<ChosenManifest> {
        let names = |all: &[Descriptor]| {
            let names: Vec<_> = all.iter().map(|one| one.name().unwrap_or("one without a name")).collect();
            if names.is_empty() { "no image".into() } else { names.join(", ") }
        };
        let mut fitting = index.manifests;
        fitting.retain(|one| !one.is_referrer());
        let there = names(&fitting);
        fitting.retain(|one| self.tag.as_deref().is_none_or(|tag| one.is_called(tag)));
        let several = fitting.iter().any(|one| one.name() != fitting.first().and_then(Descriptor::name));
        if fitting.is_empty() || several {
            let source =
                self.tag.as_ref().map_or(&*self.name, |tag| self.name.trim_suffix(&format!(":{tag}")));
            bail!("`{source}` contains {there}: name one as {source}:TAG");
        }
        Index { manifests: fitting }.choose(&self.name, &self.platform)
    }
}

/// Unpacks the archive `file` into the new directory `directory`.
pub(super) fn unpack(file: &Path, directory: &Path, progress: &dyn Progress) -> anyhow::Result<()> {
    let archive = || format!("cannot unpack the archive `{}`", file.display());
    let tar =
        |source| anyhow::Error::new(source).context(format!("cannot use the archive `{}`", file.display()));
    let total = fs::metadata(file).map_or(0, |metadata| metadata.len());
    progress.begin(Step::Archive, Some(total));
    let place = |path: &[u8]| directory.join(OsStr::from_bytes(path));
    let write = |path: &Path, source| space::cannot_write(path, total, source);
    let mut links = Vec::new();
    let mut reader = TarReader::new(Unpacked::open(file).with_context(archive)?);
    while let Some(member) = reader.next().map_err(tar)? {
        let path = place(&member.path);
        path.parent().map_or(Ok(()), fs::create_dir_all).map_err(|source| write(&path, source))?;
        match member.kind {
            Kind::File => {
                let mut out = File::create(&path).map_err(|source| write(&path, source))?;
                reader.copy(&mut out).map_err(|error| match error {
                    TarError::Io(source) => write(&path, source),
                    other => tar(other),
                })?;
                progress.advance(member.size);
            }
            Kind::HardLink | Kind::Symlink => links.push(member),
            _ => {}
        }
    }
    // Older versions of `docker save` store the second of two equal layers as a link. Creating hard links instead of
    // symbolic ones keeps all paths inside `directory`.
    for Member { path, kind, link, .. } in links {
        let parent = path.rsplitn(2, |byte| *byte == b'/').nth(1).filter(|_| kind == Kind::Symlink);
        let target = [parent.unwrap_or_default(), b"/", &link].concat();
        if let Some(target) = inside(&target) {
            // Fails for dangling links, which are reported if the image needs them.
            let _ = fs::hard_link(place(&target), place(&path));
        }
    }
    reader.into_inner().finish().with_context(archive)?;
    progress.end();
    Ok(())
}

/// An image in the output of `docker save`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Saved {
    config: PathBuf,
    #[serde(default)]
    repo_tags: Option<Vec<String>>,
    layers: Vec<PathBuf>,
}

/// Returns the layers of the image in `directory`, the unpacked output of `docker save`. They are checked against the
/// digests of the unpacked layers in the image's configuration. The configuration itself has no digest.
pub(super) fn docker_archive(
    directory: &Path,
    name: &str,
    tag: Option<&str>,
    platform: &Platform,
    progress: &dyn Progress,
) -> anyhow::Result<Opened> {
    let list = directory.join("manifest.json");
    if !list.exists() {
        return Err(no_image(name));
    }
    let mut images: Vec<Saved> = parse(&read(&list)?, "manifest.json")?;
    let tags = |image: &Saved| image.repo_tags.clone().unwrap_or_default();
    let there = images.iter().flat_map(tags).collect::<Vec<_>>().join(", ");
    images.retain(|image| {
        let is_tag =
            |known: &String| tag.is_some_and(|tag| known == tag || known.ends_with(&format!(":{tag}")));
        tag.is_none() || tags(image).iter().any(is_tag)
    });
    let (Some(image), true) = (images.pop(), images.is_empty()) else {
        bail!("`{name}` contains {there}: name one as {name}:TAG");
    };
    let place = |path: &Path| match inside(path.as_os_str().as_bytes()) {
        Some(path) => Ok(directory.join(OsStr::from_bytes(&path))),
        None => Err(no_image(name)),
    };
    let config: ImageConfig = parse(&read(&place(&image.config)?)?, "configuration")?;
    let note = config.check(name, platform)?;
    let digests = config.layers();
    if digests.len() != image.layers.len() {
        return Err(no_image(name));
    }
    check_count(digests.len())?;
    progress.begin(Step::Layers, None);
    let layer = |(path, digest): (&PathBuf, Digest)| {
        let path = place(path)?;
        let unpacked = Unpacked::open(&path)
            .with_context(|| format!("cannot unpack the archive `{}`", path.display()))?;
        check_layer(unpacked, &path, &digest, progress)?;
        Ok(path)
    };
    let layers = image.layers.iter().zip(digests).map(layer).collect::<anyhow::Result<Vec<_>>>()?;
    progress.end();
    Ok(Opened { root: RootSource::Layers { name: name.to_owned(), layers }, note })
}

fn check_count(layers: usize) -> anyhow::Result<()> {
    ensure!(layers <= MAX_LAYERS, "the image is refused: it has more than {MAX_LAYERS} layers");
    Ok(())
}

/// Compares `content`, that of the layer `path`, with its digest.
fn check_layer(
    mut content: impl Read,
    path: &Path,
    digest: &Digest,
    progress: &dyn Progress,
) -> anyhow::Result<()> {
    let mut checker = digest.checker();
    let mut buffer = vec![0; PIECE];
    loop {
        let length = match content.read(&mut buffer) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            read => read.with_context(|| cannot_read(path))?,
        };
        if length == 0 {
            return checker.finish(&format!("the layer {digest}"));
        }
        checker.update(buffer.get(..length).unwrap_or_default());
        progress.advance(length as u64);
    }
}

/// Reads a document.
fn read(path: &Path) -> anyhow::Result<Vec<u8>> {
    file_head::read(path, MAX_DOCUMENT).with_context(|| cannot_read(path))
}

fn parse<T: serde::de::DeserializeOwned>(bytes: &[u8], what: &'static str) -> anyhow::Result<T> {
    serde_json::from_slice(bytes).with_context(|| format!("the image is refused: its {what} is malformed"))
}

fn cannot_read(path: &Path) -> String {
    format!("cannot read `{}` of the image", path.display())
}

fn no_image(name: &str) -> anyhow::Error {
    anyhow!("`{name}` is not a container image for Linux: it has neither layers nor a list of manifests")
}
