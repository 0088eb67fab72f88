//! Boot files as TFTP and HTTP see them: the program implements [`BootFiles`], the services call it.

use std::fmt;
use std::fs::File;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use tokio::io::AsyncRead;

use crate::http::status::Status;
use crate::pages::{Page, PageRequest};

/// A file service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Service {
    /// Trivial File Transfer Protocol (RFC 1350).
    Tftp,
    /// HTTP/1.1 (RFC 9112).
    Http,
}

/// Why a name is refused. Such names never reach [`BootFiles`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    /// The name could escape from the boot files, or inject control characters into a terminal or log.
    #[error("names with `..` components, backslashes or control characters are not served")]
    Unsafe,
    /// The bytes are not text.
    #[error("the name is not UTF-8")]
    NotText,
}

/// Checks the name that a client sent, and removes leading slashes.
///
/// # Errors
/// [`NameError`] for a name with a `..` component, a backslash, NUL or another control character, or invalid UTF-8.
pub fn boot_file_name(raw: &[u8]) -> Result<String, NameError> {
    let name = std::str::from_utf8(raw).map_err(|_| NameError::NotText)?;
    let unsafe_char = |c: char| c == '\\' || c.is_control();
    if name.contains(unsafe_char) || name.split('/').any(|component| component == "..") {
        return Err(NameError::Unsafe);
    }
    Ok(name.trim_start_matches('/').to_owned())
}

/// Returns the HTTP media type for the suffix of `name`. UEFI HTTP boot decides by it how to start the file.
#[must_use]
pub fn content_type_of(name: &str) -> &'static str {
    let suffix =
        name.rsplit('/').next().and_then(|file| file.rsplit_once('.')).map_or("", |(_, suffix)| suffix);
    match suffix.to_ascii_lowercase().as_str() {
        "efi" => "application/efi",
        "iso" => "application/vnd.efi-iso",
        "img" => "application/vnd.efi-img",
        "ipxe" | "cfg" | "txt" => "text/plain",
        "json" => "application/json",
        _ => "application/octet-stream",
    }
}

/// A token that gives a client access to restricted files. It never appears in a log.
#[derive(Clone, PartialEq, Eq)]
pub struct Bearer(String);

impl Bearer {
    /// Wraps a token as the client sent it.
    #[must_use]
    pub fn new(token: impl Into<String>) -> Self {
        Self(token.into())
    }

    /// Returns the token, to be compared with a valid one.
    #[must_use]
    pub fn reveal(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Bearer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Bearer(secret)")
    }
}

/// A parsed request for a file.
#[derive(Debug, Clone)]
pub struct FileRequest {
    /// The name without leading slashes, percent-decoding done and the query removed; never contains `..`
    /// components, NUL or backslashes.
    pub name: String,
    /// The query of an HTTP target, undecoded; empty for TFTP.
    pub query: String,
    /// The client's token (RFC 6750 section 2.1).
    pub bearer: Option<Bearer>,
    /// The client's address.
    pub client: SocketAddr,
    /// The address that the client connected to. Links in answers are built from it.
    pub local: SocketAddr,
}

/// Why a file cannot be served.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FileError {
    /// No file of that name is served here.
    #[error("no such file")]
    NotFound,
    /// This client may not read the file. Contains the reason and the remedy.
    #[error("{0}")]
    Forbidden(String),
    /// The file exists, but this node does not hold these bytes; other nodes may.
    #[error("not held here yet")]
    NotHeld,
    /// This node is at a limit; the client may retry later.
    #[error("busy, retry in {retry_after} s")]
    Busy {
        /// Seconds to wait before the next attempt.
        retry_after: u32,
    },
    /// Reading failed.
    #[error("cannot read: {0}")]
    Io(String),
}

/// A range of a file, in the form that is cheapest to send.
pub enum Slice {
    /// Bytes in memory.
    Bytes(Bytes),
    /// A range of an open file. HTTP sends it with `sendfile(2)`.
    File {
        /// The open file.
        file: Arc<File>,
        /// Byte range within the file.
        range: Range<u64>,
    },
    /// Bytes that arrive while they are served. If the stream ends before the range does, the answer is cut short.
    Stream(Box<dyn AsyncRead + Send + Unpin>),
}

/// The content of one served file.
#[async_trait]
pub trait FileBody: Send + Sync {
    /// Length of the whole file in bytes.
    fn len(&self) -> u64;

    /// Whether the file has no bytes.
    fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the bytes of `range`, which lies within `0..len()`.
    ///
    /// # Errors
    /// [`FileError::NotHeld`] if this node lacks a part of the range, [`FileError::Io`] if reading fails.
    async fn slice(&self, range: Range<u64>) -> Result<Slice, FileError>;
}

/// A file ready to be served.
#[derive(Clone)]
pub struct ServedFile {
    /// HTTP `Content-Type`, or `None` to derive it from the name's suffix.
    pub content_type: Option<&'static str>,
    /// HTTP entity tag without quotes; `None` if the next request may get other content.
    pub etag: Option<String>,
    /// The content.
    pub body: Arc<dyn FileBody>,
}

impl ServedFile {
    /// Makes a file of bytes in memory, such as a boot script or a status page.
    #[must_use]
    pub fn memory(content_type: &'static str, bytes: impl Into<Bytes>) -> Self {
        Self { content_type: Some(content_type), etag: None, body: Arc::new(MemoryBody(bytes.into())) }
    }
}

/// Finds boot files by name. The program implements this over its store.
#[async_trait]
pub trait BootFiles: Send + Sync + 'static {
    /// Opens the file that `request` names.
    ///
    /// # Errors
    /// [`FileError`]; [`FileError::NotFound`] for names that are not served.
    async fn open(&self, request: &FileRequest) -> Result<ServedFile, FileError>;

    /// Opens the file that `request` names, for the `service` that has received it. TFTP and HTTP call this.
    ///
    /// Implement it if the answer depends on the protocol. The port of a request does not show that.
    ///
    /// # Errors
    /// As [`Self::open`].
    async fn open_over(&self, _service: Service, request: &FileRequest) -> Result<ServedFile, FileError> {
        self.open(request).await
    }

    /// Whether a client that finds this node busy asks for `name` again. If not, it is served after a short wait.
    fn is_retried(&self, _name: &str) -> bool {
        true
    }

    /// Whether HTTP answers `name` with [`Self::page`] instead of [`Self::open`].
    fn is_page(&self, _name: &str) -> bool {
        false
    }

    /// Whether a browser's request for the file `name` must pass [`Self::accepts_host`], against DNS rebinding.
    fn checks_host(&self, _name: &str) -> bool {
        false
    }

    /// Whether this `Host` field is safe from DNS rebinding: no other site can control the name in it.
    fn accepts_host(&self, _host: &str) -> bool {
        true
    }

    /// Answers a browser's request for a page.
    /// Only a few such requests run at once, so the future must end by itself. The server may drop the future.
    async fn page(&self, _request: &PageRequest) -> Page {
        Page::error(Status::NotFound, "no such page is served here")
    }
}

/// A file in memory.
#[derive(Debug, Clone)]
pub struct MemoryBody(pub Bytes);

#[async_trait]
impl FileBody for MemoryBody {
    fn len(&self) -> u64 {
        self.0.len() as u64
    }

    async fn slice(&self, range: Range<u64>) -> Result<Slice, FileError> {
        let bytes = usize::try_from(range.start)
            .ok()
            .zip(usize::try_from(range.end).ok())
            .filter(|&(start, end)| start <= end && end <= self.0.len())
            .map(|(start, end)| self.0.slice(start..end))
            .ok_or_else(|| {
                FileError::Io(format!("bytes {}-{} lie outside the file", range.start, range.end))
            })?;
        Ok(Slice::Bytes(bytes))
    }
}

/// An open file, with the length that it had when it was opened.
#[derive(Debug, Clone)]
pub struct DiskBody {
    file: Arc<File>,
    len: u64,
}

impl DiskBody {
    /// Wraps `file`, a regular file open for reading.
    ///
    /// # Errors
    /// [`FileError::Io`] if its length cannot be read.
    pub fn new(file: Arc<File>) -> Result<Self, FileError> {
        let len = file.metadata().map_err(|error| FileError::Io(error.to_string()))?.len();
        Ok(Self { file, len })
    }
}

#[async_trait]
impl FileBody for DiskBody {
    fn len(&self) -> u64 {
        self.len
    }

    async fn slice(&self, range: Range<u64>) -> Result<Slice, FileError> {
        Ok(Slice::File { file: Arc::clone(&self.file), range })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn unsafe_names_are_refused() {
        assert_eq!(boot_file_name(b"//boot/grubx64.efi").unwrap(), "boot/grubx64.efi");
        assert_eq!(boot_file_name(b"a..b/...").unwrap(), "a..b/...");
        assert_eq!(boot_file_name(b"").unwrap(), "");
        for name in [&b"../shadow"[..], b"a/../b", b"/..", b"a\\b", b"a\0b", b"a\nb", b"a/.."] {
            assert_eq!(boot_file_name(name), Err(NameError::Unsafe), "{name:?}");
        }
        assert_eq!(boot_file_name(b"\xff"), Err(NameError::NotText));
    }

    #[test]
    fn media_types_follow_the_suffix() {
        assert_eq!(content_type_of("a/UKI.EFI"), "application/efi");
        assert_eq!(content_type_of("a.efi/vmlinuz"), "application/octet-stream");
        assert_eq!(content_type_of("disk.img"), "application/vnd.efi-img");
        assert_eq!(content_type_of(""), "application/octet-stream");
    }

    proptest! {
        #[test]
        fn accepted_names_have_no_parent_components(raw in proptest::collection::vec(any::<u8>(), 0..40)) {
            if let Ok(name) = boot_file_name(&raw) {
                prop_assert!(!name.starts_with('/'));
                prop_assert!(std::path::Path::new(&name).components().all(|c| c != std::path::Component::ParentDir));
            }
        }
    }
}
