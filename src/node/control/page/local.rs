//! Serves the status page, including logs and hardware, on loopback under a secret URL that only the operator knows.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use async_trait::async_trait;
use bytes::Bytes;
use pxe::files::{BootFiles, FileError, FileRequest, ServedFile};
use pxe::http::status::Status;
use pxe::http::{HttpConfig, HttpServer};
use pxe::pages::{Page, PageRequest};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{Readers, answer};
use crate::control::fleet::{LONGEST_WAIT, Query, Refusal, Source};
use crate::control::{Request, ask_line, socket_path};
use crate::serve::route::{Route, View};

/// Timeout for a node's answer.
const TIMEOUT: Duration = Duration::from_secs(LONGEST_WAIT + 10);

/// The nodes of this computer, by their state directories. The first one that answers counts.
pub struct LocalNodes(pub Vec<PathBuf>);

#[async_trait]
impl Source for LocalNodes {
    async fn answer(&self, query: &Query) -> Result<Bytes, Refusal> {
        let request = Request::Fleet { query: query.clone() };
        let mut failure = String::new();
        for state in &self.0 {
            let line = ask_line(&socket_path(state), &request, Some(TIMEOUT)).await;
            match line.and_then(|line| Ok(serde_json::from_str::<Result<String, Refusal>>(&line)?)) {
                Ok(answer) => return answer.map(Bytes::from),
                Err(error) => failure = format!("{error:#}"),
            }
        }
        Err(Refusal::Unavailable(failure))
    }
}

/// A page on loopback. It is served until this is dropped.
pub struct LocalPage {
    /// The page's URL, with the secret.
    pub url: String,
    _stop: DropGuard,
}

impl LocalPage {
    /// Serves the page of `source` at `port`; at any free one for 0. Needs a runtime.
    ///
    /// # Errors
    /// If the port is in use.
    pub fn serve(source: impl Source, port: u16) -> anyhow::Result<Self> {
        let random = ring::rand::generate::<[u8; 16]>(&ring::rand::SystemRandom::new());
        let secret = hex::encode(random.ok().context("the system has no random numbers")?.expose());
        let listener = pxe::bind::tcp((Ipv4Addr::LOCALHOST, port).into())?;
        let site = Arc::new(Site { source, secret: blake3::hash(secret.as_bytes()) });
        let stop = CancellationToken::new();
        let server = HttpServer::serve(listener, site, HttpConfig::default(), stop.clone())?;
        Ok(Self { url: format!("http://{}/{secret}/", server.local_addr()), _stop: stop.drop_guard() })
    }
}

struct Site<S> {
    source: S,
    /// Hashes compare in constant time.
    secret: blake3::Hash,
}

impl<S> Site<S> {
    /// Returns the view that the path `name` asks for, if the path begins with the secret.
    /// Other users of this computer can reach the port too.
    fn view(&self, name: &str) -> Option<View> {
        let (secret, name) = name.split_once('/')?;
        match Route::of(name) {
            Route::View(view) if blake3::hash(secret.as_bytes()) == self.secret => Some(view),
            _ => None,
        }
    }
}

#[async_trait]
impl<S: Source> BootFiles for Site<S> {
    async fn open(&self, _: &FileRequest) -> Result<ServedFile, FileError> {
        Err(FileError::Forbidden("open the whole address that the command has printed".into()))
    }

    fn is_page(&self, name: &str) -> bool {
        self.view(name).is_some()
    }

    async fn page(&self, request: &PageRequest) -> Page {
        match self.view(&request.name) {
            Some(view) => answer(view, request, &Readers { names: &[], is_node: None }, &self.source).await,
            None => Page::error(Status::NotFound, "no such page is served here"),
        }
    }
}
