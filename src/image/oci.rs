//! Container images as roots: from an image layout, an archive or a registry.
//!
//! | module | owns |
//! |---|---|
//! | `source` | the sources that an operator can name |
//! | `document` | indexes, manifests and configurations |
//! | `platform` | the choice among the variants of an image |
//! | `digest` | SHA-256 and SHA-512 of the content |
//! | `layout` | images in a directory or an archive |
//!
//! `skopeo` copies images from registries into a layout; credentials, proxies, mirrors, certificates and signature
//! policies are those of its configuration. Everything read from a layout is checked by digest: manifest by index,
//! configuration and layers by manifest. Only the files of an image are used, not its command, environment or user (OCI
//! image specification 1.1).

mod digest;
mod document;
mod layout;
mod platform;
mod source;

use std::io::{self, Read};
use std::path::Path;
use std::process::{Command, Stdio};

use linux::tool::{SKOPEO, ToolError};
use model::arch;

use crate::progress::{Progress, Step};
use crate::root::RootSource;
pub use digest::Digest;
use document::Document;
use layout::Layout;
pub use platform::Platform;
pub use source::{ImageSource, SourceError};

/// Largest index, manifest or configuration, in bytes: the limit of registries (OCI distribution specification,
/// "Pushing Manifests").
const MAX_DOCUMENT: u64 = 4 << 20;

/// Most layers of an image; container tools stop at 127.
const MAX_LAYERS: usize = 512;

/// Most indexes above a manifest.
const MAX_INDEXES: usize = 4;

/// How old and new versions of `skopeo` say that this computer has no signature policy.
const NO_POLICY: [&str; 2] = [
    "trust policy: open /etc/containers/policy.json: no such file or directory",
    "trust policy: no policy.json file found",
];

/// A root, and how it was chosen.
#[derive(Debug)]
pub struct Opened {
    /// The root.
    pub root: RootSource,
    /// A sentence about its variant, if there are several or not all processors run it.
    pub note: Option<String>,
}

/// Returns a hint for errors of `skopeo` that do not suggest a fix themselves.
fn hint(error: &ToolError) -> &'static str {
    let ToolError::Failed { stderr, .. } = error else { return "" };
    match stderr {
        stderr if stderr.contains("HTTP response to HTTPS client") => {
            " (--plain-http is for registries without TLS)"
        }
        stderr if stderr.contains("unauthorized") || stderr.contains("authentication required") => {
            " (log in with `skopeo login`, `podman login` or `docker login`)"
        }
        _ => "",
    }
}

/// Makes a root of `source`. What has to be unpacked or downloaded goes into `scratch`, which must exist until the root
/// is packed. `plain_http` allows registries without TLS. Blocks for seconds to minutes.
///
/// # Errors
/// If the image is unreadable, damaged or for another platform; `scratch` may then contain parts.
pub fn open(
    source: &ImageSource,
    scratch: &Path,
    plain_http: bool,
    progress: &dyn Progress,
) -> anyhow::Result<RootSource> {
    Ok(open_for(&arch::OWN.into(), source, scratch, plain_http, progress)?.root)
}

/// As [`open`], with the variant for `platform` in place of that for this computer.
///
/// # Errors
/// As [`open`].
pub fn open_for(
    platform: &Platform,
    source: &ImageSource,
    scratch: &Path,
    plain_http: bool,
    progress: &dyn Progress,
) -> anyhow::Result<Opened> {
    let layout = |directory, tag: &Option<String>| Layout {
        directory,
        tag: tag.clone(),
        name: source.to_string(),
        platform: platform.clone(),
    };
    match source {
        ImageSource::Root(path) => Ok(Opened { root: RootSource::detect(path)?, note: None }),
        ImageSource::Layout { directory, tag } => layout(directory.clone(), tag).open(progress),
        ImageSource::Archive { file, tag } => {
            let directory = scratch.join("archive");
            layout::unpack(file, &directory, progress)?;
            if directory.join("index.json").exists() {
                return layout(directory, tag).open(progress);
            }
            layout::docker_archive(&directory, &source.to_string(), tag.as_deref(), platform, progress)
        }
        ImageSource::Registry(image) => {
            let directory = scratch.join("registry");
            progress.begin(Step::Download, None);
            let note = download(image, platform, &directory, plain_http)?;
            progress.end();
            let opened = layout(directory, &None).open(progress)?;
            Ok(Opened { root: opened.root, note: note.or(opened.note) })
        }
    }
}

/// Copies the best variant of `image` from its registry to a new layout in `directory`. Returns a sentence about it.
fn download(
    image: &str,
    platform: &Platform,
    directory: &Path,
    plain_http: bool,
) -> anyhow::Result<Option<String>> {
    let explain = |source: ToolError| {
        let context = format!("cannot copy `{image}` from its registry{}", hint(&source));
        anyhow::Error::new(source).context(context)
    };
    let chosen = match serde_json::from_slice(&inspect(image, plain_http).map_err(explain)?) {
        Ok(Document::Index(index)) => Some(index.choose(&format!("docker://{image}"), platform)?),
        _ => None,
    };
    let variant = chosen.as_ref().and_then(|chosen| chosen.variant.clone());
    copy(image, &Platform { arch: platform.arch, variant }, directory, plain_http).map_err(explain)?;
    Ok(chosen.and_then(|chosen| chosen.note))
}

/// Returns `skopeo` with the caller's environment: it names proxies, credentials and the programs that keep them.
fn skopeo() -> Result<Command, ToolError> {
    let mut command = Command::new(SKOPEO.find()?);
    command.stdin(Stdio::null());
    Ok(command)
}

/// Returns the index or the manifest that a registry has for `image`.
fn inspect(image: &str, plain_http: bool) -> Result<Vec<u8>, ToolError> {
    let mut command = skopeo()?;
    command.args(["inspect", "--raw"]).args(plain_http.then_some("--tls-verify=false"));
    command.arg(format!("docker://{image}")).stdout(Stdio::piped());
    let mut running = SKOPEO.start(command)?;
    let mut document = Vec::new();
    if let Some(output) = running.child.stdout.take() {
        output.take(MAX_DOCUMENT).read_to_end(&mut document).map_err(|source| SKOPEO.io(source))?;
    }
    running.finish()?;
    Ok(document)
}

/// Copies the variant of `image` for exactly this `platform`. `skopeo` shows its progress on standard error.
fn copy(image: &str, platform: &Platform, directory: &Path, plain_http: bool) -> Result<(), ToolError> {
    let mut command = skopeo()?;
    command.args(lacks_policy()?.then_some("--insecure-policy"));
    command.args(["--override-os=linux", &format!("--override-arch={}", arch::debian(platform.arch))]);
    command.args(platform.variant.iter().map(|variant| format!("--override-variant={variant}")));
    // A layout cannot hold signatures. `skopeo` verifies them before it drops them.
    command.args(["copy", "--remove-signatures"]).args(plain_http.then_some("--src-tls-verify=false"));
    command.arg(format!("docker://{image}")).arg(format!("oci:{}", directory.display()));
    command.stdout(io::stderr());
    SKOPEO.start(command)?.finish()
}

/// Whether `skopeo` finds no signature policy on this computer.
///
/// The probe is a copy between invalid names: `skopeo` loads its policy before it refuses them. The errors of a real copy
/// quote the registry, which could fake the message and so turn the policy off.
fn lacks_policy() -> Result<bool, ToolError> {
    let output = skopeo()?.args(["copy", "none", "none"]).output().map_err(|source| SKOPEO.io(source))?;
    let stderr_text = String::from_utf8_lossy(&output.stderr);
    Ok(NO_POLICY.iter().any(|words| stderr_text.contains(words)))
}

#[cfg(test)]
#[path = "oci/tests.rs"]
mod tests;
