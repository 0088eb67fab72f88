//! Serves foreign (third-party) images: their boot script, their files, and the reports of the machines that start them.
//!
//! An order is a one-time boot. It ends when its machine reports that it starts the image.

mod script;
mod sender;

use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

use async_trait::async_trait;
use fabric::id::{Hash, ObjectId};
use model::foreign::arguments::Values;
use model::foreign::{self, once};
use operator::choice::Boot;
use pxe::files::{FileBody, FileError, FileRequest, ServedFile, Slice};
use pxe::http::target::field;

use self::script::Script;
use super::client::BootClient;
use super::files::NodeFiles;
use super::hosts::number_of;
use super::route::Foreign;
use crate::content::foreign::servable;
use crate::content::once::finish;
use crate::content::relay::Relay;
use crate::subjects::{ForeignImage, Shared};

/// Bytes that a relayed download reads ahead of its client.
const AHEAD: usize = 1 << 20;
/// Why a machine may not start the image of an order that no longer counts.
const OVER: &str = "this boot is over or was cancelled; request a new script";

impl NodeFiles {
    /// Renders the script of a foreign boot. The client may try `peers` later.
    ///
    /// # Errors
    /// If this node cannot serve the image now.
    pub(super) fn foreign_script(
        &self,
        boot: &Boot,
        client: &BootClient,
        kernel_args: &str,
        peers: &[SocketAddr],
    ) -> anyhow::Result<String> {
        let image = match boot.release {
            Some(id) => Some(servable(&self.foreign, &self.store, &self.fetcher.holders, id)?),
            None => None,
        };
        let id = image.as_ref().map_or_else(foreign::local_disk, |image| image.known.id);
        let base = format!("http://{}/boot/{id}", client.server);
        let url = format!("{base}/files");
        let address = client.source.to_string();
        let name = once::machine(client.machine.name.as_deref(), client.machine.mac);
        // Two nodes that refuse the machine's report must not pass it back and forth for ever.
        let mut others: Vec<_> = peers.iter().copied().filter(|peer| *peer != client.server).collect();
        fastrand::shuffle(&mut others);
        let script = Script {
            title: &boot.image,
            base: &base,
            image: image.as_ref().map(|image| (&image.manifest, image.known.release.cmdline.as_str())),
            values: Values { url: &url, name: &name, address: &address, kernel_args },
            order: client.order,
            peers,
            others: &others,
        };
        Ok(script.render())
    }

    /// Answers a machine that boots the release `id`. A report reaches the task `boot-steps` as the request's step.
    pub(crate) async fn foreign(
        &self,
        id: ObjectId,
        request: Foreign<'_>,
        asked: &FileRequest,
    ) -> Result<ServedFile, FileError> {
        if let Foreign::File(name) = request {
            return self.foreign_file(id, name);
        }
        if request == Foreign::Started {
            let order = field(&asked.query, "order").map(|order| order.parse()).transpose();
            let client = number_of(&self.catalog.settings, asked.client.ip()).ok_or(FileError::NotFound)?;
            self.start_foreign(client, id, order.map_err(|_| FileError::NotFound)?).await?;
        }
        Ok(ServedFile::memory("text/plain", "ok\n"))
    }

    /// Lets `client` start the release `id`, and ends its `order`.
    ///
    /// Refuses if the order is over, so that no installer runs twice, or if the client is not the order's machine.
    pub(super) async fn start_foreign(
        &self,
        client: Ipv4Addr,
        id: ObjectId,
        order: Option<Hash>,
    ) -> Result<(), FileError> {
        if let Some(order) = order {
            self.check_sender(client, order).await?;
            let finished = finish(&self.catalog.swarm, order).await;
            let was_pending = finished.map_err(|error| FileError::Io(error.to_string()))?;
            if !was_pending {
                return Err(FileError::Forbidden(OVER.into()));
            }
        }
        self.foreign_clients.modify(|clients| clients.insert(client.into(), id, Instant::now()));
        Ok(())
    }

    pub(super) fn foreign_file(&self, id: ObjectId, name: &str) -> Result<ServedFile, FileError> {
        let image = self.foreign.read(|all| all.get(&id).cloned()).ok_or(FileError::NotFound)?;
        let (name, range) = image.manifest.find(name).ok_or(FileError::NotFound)?;
        let range = range.clone();
        // The script loads these files, and tries another node if that fails. An installer would give up.
        let mut starts = image.manifest.bios.iter().chain(&image.manifest.uefi);
        let is_of_script = starts.any(|start| start.program == *name || start.initrds.contains(name));
        let root = image.known.release.root;
        let whole = if self.store.blob(&root.blob).is_some_and(|blob| blob.is_complete()) {
            self.boot_blob(&root)?.body
        } else {
            Arc::new(Relayed { relay: self.relay.clone(), image })
        };
        let etag = Some(format!("{}-{}-{}", root.blob, range.start, range.end));
        let file = ServedFile { content_type: None, etag, body: Arc::new(Part { whole, range }) };
        Ok(if is_of_script { self.slowness.abort_if_slow(file) } else { file })
    }
}

/// One file of a foreign image: a range of the blob that contains all its files.
struct Part {
    whole: Arc<dyn FileBody>,
    range: Range<u64>,
}

#[async_trait]
impl FileBody for Part {
    fn len(&self) -> u64 {
        self.range.end - self.range.start
    }

    async fn slice(&self, range: Range<u64>) -> Result<Slice, FileError> {
        self.whole.slice(self.range.start + range.start..self.range.start + range.end).await
    }
}

/// The blob of a foreign image that is not complete in this node's store. The node streams it from other nodes.
#[derive(Clone)]
struct Relayed {
    relay: Relay,
    image: Shared<ForeignImage>,
}

#[async_trait]
impl FileBody for Relayed {
    fn len(&self) -> u64 {
        self.image.index.size()
    }

    async fn slice(&self, range: Range<u64>) -> Result<Slice, FileError> {
        let (mut writer, reader) = tokio::io::duplex(AHEAD);
        let Self { relay, image } = self.clone();
        // Ends when the client disconnects, which closes the pipe, or on a stall, which truncates the response.
        tokio::spawn(async move {
            if let Err(error) = relay.copy(&image, range, &mut writer).await {
                tracing::warn!("a download of the image {} broke off: {error:#}", image.known.release.name);
            }
        });
        Ok(Slice::Stream(Box::new(reader)))
    }
}
