//! The node's control socket: how the command line and a successor process talk to it.
//!
//! A client sends one line with a JSON [`Request`] and gets one line back; for [`Request::Events`] one for each event,
//! for [`Request::HandOver`] the node's state and sockets. Only root may connect (mode 0600).
//!
//! This file defines the protocol. `requests` answers the socket's clients, `commands` answers PID 1, and `pages` answers
//! HTTP requests. `fleet` maintains a model of the whole fabric, and `page` shows that model to browsers.

mod boot_once;
pub(crate) mod commands;
mod copies;
mod exporters;
pub mod fleet;
pub(crate) mod history;
mod metrics;
pub mod page;
pub(crate) mod pages;
pub(crate) mod requests;
mod silence;
pub mod status;
pub mod store;

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream as StdUnixStream;
use std::path::{Path, PathBuf};
use std::task::{Context, Poll};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use fabric::trust::TrustRoot;
use linux::mac::Mac;
use nix::sys::socket::sockopt::PeerCredentials;
use nix::sys::socket::{Backlog, getsockopt};
use operator::commit::Approved;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};

/// Longest request line: a configuration, which grows up to fourfold as JSON, and a few signed objects.
const MAX_REQUEST: u64 = 4 * fabric::trust::MAX_CONFIGURATION as u64 + (1 << 20);
/// Longest answer line: the leases of a full /16 fit.
pub(crate) const MAX_ANSWER: u64 = 64 * 1024 * 1024;
/// How long a command waits for a node's answer, and a node for a client's request.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Pause after a connection could not be accepted: descriptors or memory may be free again by then.
const ACCEPT_PAUSE: Duration = Duration::from_millis(200);

/// What a client asks for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "request", rename_all = "kebab-case")]
pub enum Request {
    /// The node's state.
    Status {
        /// Whether to leave out the machines, which take long in a large site.
        #[serde(default)]
        without_machines: bool,
    },
    /// The whole fabric. The answer is a text or a [`fleet::Refusal`].
    Fleet {
        /// What the client wants to know about the fabric.
        query: fleet::Query,
    },
    /// The node's events from now on.
    Events,
    /// A change of the node's store.
    Store(store::StoreRequest),
    /// The machines that the node sees: members, and those that wait to be admitted.
    Members,
    /// Whether machines have a job or a shutdown inhibitor now.
    Busy {
        /// The machines' MAC addresses.
        macs: std::collections::BTreeSet<Mac>,
    },
    /// The hardware of machines.
    Hardware {
        /// The machines' MAC addresses.
        macs: Vec<String>,
    },
    /// The versions, the kernel command line and the logs of a machine, without secrets.
    Diagnostics {
        /// The machine's MAC address; by default this node's.
        mac: Option<Mac>,
    },
    /// The last packets of a machine's boots.
    Trace {
        /// The machine's MAC address.
        mac: Mac,
    },
    /// The node's fabric and store.
    Fabric,
    /// Fetch what the peers know, for a command that is about to sign. The answer is a
    /// [`Contact`](crate::peers::publish::Contact).
    CatchUp,
    /// A number for each machine's current boot, by MAC address. The number changes with each start of a kernel.
    Boots,
    /// Whether a node serves this file with `up --files`, or may do so.
    ServesFile {
        /// The file, as `loaders` names it.
        file: String,
    },
    /// Store what an operator signed, apply it, and pass it on.
    Publish(Approved),
    /// The rollouts, and how far their machines are.
    Rollouts,
    /// Pause a rollout, so that no further machine starts. Not in an open fabric.
    HoldRollout {
        /// The rollout's group.
        group: String,
        /// Always true. Without it, a node of 0.6.0 does not answer with the [`Reach`](crate::peers::publish::Reach).
        #[serde(default)]
        confirm: bool,
    },
    /// Activate signed orders to boot a foreign image once, as soon as this node can serve it.
    /// The answer says whether the machines can boot it without this node.
    BootOnce {
        /// `NAME@VERSION`, or the local disk.
        image: String,
        /// The machines.
        machines: Vec<String>,
    },
    /// Fetch what this machine would boot now, and return the paths of its files.
    NextBoot {
        /// The image; by default the running one.
        image: Option<String>,
    },
    /// Hand sockets, identity and leases over, finish the running transfers, and end.
    HandOver {
        /// A program to execute instead of ending; it takes over again.
        then: Option<PathBuf>,
        /// The edition of the successor. Without it, a node of 0.6.0 withholds sockets.
        #[serde(default)]
        edition: u32,
    },
}

impl Request {
    /// Asks for the whole status.
    pub const STATUS: Self = Self::Status { without_machines: false };
}

/// A node's fabric and store.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct NodeFabric {
    /// The fabric's public key.
    pub trust_root: TrustRoot,
    /// Directory of the node's store.
    pub store: PathBuf,
}

/// A client's request, and the connection that waits for the answer.
pub(crate) struct Pending {
    /// The request.
    pub request: Request,
    /// Where the answer goes.
    pub stream: UnixStream,
}

/// A result as clients get it: errors travel as text.
pub type Outcome<T> = Result<T, String>;

/// Converts a result into an [`Outcome`].
pub(crate) fn outcome<T>(result: anyhow::Result<T>) -> Outcome<T> {
    result.map_err(|error| format!("{error:#}"))
}

/// Binds the control socket at `path`, replacing one that no process serves any more.
pub(crate) fn bind(path: &Path) -> anyhow::Result<UnixListener> {
    if StdUnixStream::connect(path).is_ok() {
        bail!(
            "another node of this machine uses {}: stop it, or give this one its own directory with --state",
            path.display()
        );
    }
    bind_anyway(path)
}

/// Binds the control socket at `path` although another process may still serve it: new clients come here from now on.
pub(crate) fn bind_anyway(path: &Path) -> anyhow::Result<UnixListener> {
    use std::os::unix::fs::PermissionsExt;
    // Renamed into place once its mode is set.
    let fresh = path.with_extension("new");
    let _ = std::fs::remove_file(&fresh);
    let listener = UnixListener::bind(&fresh).with_context(|| format!("cannot make {}", fresh.display()))?;
    std::fs::set_permissions(&fresh, std::fs::Permissions::from_mode(0o600))
        .with_context(|| format!("cannot set the mode of {}", fresh.display()))?;
    std::fs::rename(&fresh, path).with_context(|| format!("cannot make {}", path.display()))?;
    Ok(listener)
}

/// Continues to listen on a predecessor's control socket; its queue holds the clients that connected meanwhile.
pub(crate) fn adopt(socket: OwnedFd) -> anyhow::Result<UnixListener> {
    // After another `listen`, clients see this process as their peer (unix(7), SO_PEERCRED).
    nix::sys::socket::listen(&socket, Backlog::MAXCONN)
        .map_err(io::Error::from)
        .and_then(|()| UnixListener::from_std(socket.into()))
        .context("cannot use the control socket of the previous process")
}

/// Returns the next client that `poll` accepts. Cancel safe.
async fn accept<A>(
    mut poll: impl FnMut(&mut Context<'_>) -> Poll<io::Result<(UnixStream, A)>>,
) -> UnixStream {
    loop {
        match std::future::poll_fn(&mut poll).await {
            Ok((stream, _)) => return stream,
            Err(error) => tracing::warn!(%error, "cannot accept a connection on the control socket"),
        }
        tokio::time::sleep(ACCEPT_PAUSE).await;
    }
}

/// Returns the request of the next client, as a node reads it.
#[cfg(test)]
pub(crate) async fn next_request(listener: &UnixListener) -> Option<Pending> {
    read_request(accept(|context| listener.poll_accept(context)).await).await
}

/// Reads a client's request. Disconnects a client that sends none in time.
async fn read_request(stream: UnixStream) -> Option<Pending> {
    let mut line = String::new();
    let mut reader = BufReader::new(stream.take(MAX_REQUEST));
    tokio::time::timeout(TIMEOUT, reader.read_line(&mut line)).await.ok()?.ok()?;
    let stream = reader.into_inner().into_inner();
    Some(Pending { request: serde_json::from_str(&line).ok()?, stream })
}

/// Answers with one line.
pub(crate) async fn answer(stream: &mut UnixStream, value: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(value)?;
    line.push(b'\n');
    stream.write_all(&line).await
}

/// No node serves the control socket at this path.
#[derive(Debug, thiserror::Error)]
#[error("no node answers at {0}: start one with `bootfabric up`, or name its directory with --state")]
pub struct NoNode(String);

impl NoNode {
    /// Returns the path of the control socket.
    #[must_use]
    pub fn socket(&self) -> &Path {
        Path::new(&self.0)
    }
}

/// Explains why there is no connection to the node behind `path`, and what to do.
fn unreachable(path: &Path, error: &io::Error) -> anyhow::Error {
    let path = path.display();
    if error.kind() == io::ErrorKind::PermissionDenied {
        anyhow::anyhow!("only root may talk to the node at {path}: run this command with sudo")
    } else {
        NoNode(path.to_string()).into()
    }
}

/// Whether a node serves the control socket at `path`.
///
/// # Errors
/// If the node belongs to another user.
pub fn is_served(path: &Path) -> anyhow::Result<bool> {
    match StdUnixStream::connect(path) {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Err(unreachable(path, &error)),
        Err(_) => Ok(false),
    }
}

/// Sends `request` to the node behind `path`.
pub async fn ask(path: &Path, request: &Request) -> anyhow::Result<UnixStream> {
    let mut stream = UnixStream::connect(path).await.map_err(|error| unreachable(path, &error))?;
    answer(&mut stream, request).await.context("the node closed the connection")?;
    Ok(stream)
}

/// Returns the line with which the node behind `path` answers `request`, within `deadline` (by default ten seconds).
pub(crate) async fn ask_line(
    path: &Path,
    request: &Request,
    deadline: Option<Duration>,
) -> anyhow::Result<String> {
    let stream = ask(path, request).await?;
    // A process in another PID namespace has the id 0.
    let process = stream.peer_cred().ok().and_then(|peer| peer.pid()).filter(|pid| *pid > 0);
    let mut line = String::new();
    let mut reader = BufReader::new(stream.take(MAX_ANSWER));
    let Ok(read) = tokio::time::timeout(deadline.unwrap_or(TIMEOUT), reader.read_line(&mut line)).await
    else {
        match process {
            Some(pid) => bail!("the node did not answer in time: {}", silence::explain(path, pid)),
            None => bail!("the node did not answer in time"),
        }
    };
    read.context("cannot read the node's answer")?;
    ensure!(!line.is_empty(), "the node closed the connection without an answer");
    Ok(line)
}

/// Returns the answer of the node with state directory `state` to `request`. Blocks; `deadline` as for `ask_line`.
pub fn ask_node<T: DeserializeOwned>(
    state: &Path,
    request: &Request,
    deadline: Option<Duration>,
) -> anyhow::Result<T> {
    let line = wait_for_line(state, request, deadline)?;
    serde_json::from_str(&line).context("the node and this command have different versions")
}

/// Runs `ask_line` on a new runtime, and blocks. Not generic, so that the runtime's code is compiled only once.
fn wait_for_line(state: &Path, request: &Request, deadline: Option<Duration>) -> anyhow::Result<String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.context("cannot start the runtime")?;
    runtime.block_on(ask_line(&socket_path(state), request, deadline))
}

/// Returns the process that serves the control socket at `path`.
pub fn served_by(path: &Path) -> anyhow::Result<i32> {
    let stream = StdUnixStream::connect(path).map_err(|error| unreachable(path, &error))?;
    let peer = getsockopt(&stream, PeerCredentials).context("cannot tell which process the node is")?;
    Ok(peer.pid())
}

/// Returns the control socket of the node with state directory `state`.
pub fn socket_path(state: &Path) -> PathBuf {
    state.join("control.sock")
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsFd;

    use super::*;

    #[tokio::test]
    async fn only_root_can_use_the_control_socket() {
        use std::os::unix::fs::MetadataExt;
        let dir = tempfile::tempdir().unwrap();
        let path = socket_path(dir.path());
        // A node that starts, and its successor. Connecting takes the permission to write (unix(7)).
        for bind in [bind, bind_anyway] {
            let _listener = bind(&path).unwrap();
            let socket = std::fs::metadata(&path).unwrap();
            assert_eq!(socket.mode() & 0o777, 0o600);
            assert_eq!(socket.uid(), nix::unistd::geteuid().as_raw());
        }
    }

    #[tokio::test]
    async fn a_client_that_connects_during_a_handover_is_answered_by_the_successor() {
        let dir = tempfile::tempdir().unwrap();
        let path = socket_path(dir.path());
        let before = bind(&path).unwrap();
        let left = before.as_fd().try_clone_to_owned().unwrap();
        drop(before);
        let asking = tokio::spawn(async move { ask_line(&path, &Request::STATUS, None).await });
        let mut pending = next_request(&adopt(left).unwrap()).await.unwrap();
        answer(&mut pending.stream, &"answered").await.unwrap();
        assert_eq!(asking.await.unwrap().unwrap(), "\"answered\"\n");
    }

    #[tokio::test]
    async fn a_connection_that_cannot_be_accepted_does_not_end_the_socket() {
        let dir = tempfile::tempdir().unwrap();
        let path = socket_path(dir.path());
        let listener = bind(&path).unwrap();
        let mut failure = Some(nix::errno::Errno::EMFILE);
        let accepted = accept(move |context| match failure.take() {
            Some(error) => Poll::Ready(Err(error.into())),
            None => listener.poll_accept(context),
        });
        let _client = ask(&path, &Request::STATUS).await.unwrap();
        assert_eq!(read_request(accepted.await).await.unwrap().request, Request::STATUS);
    }

    #[tokio::test]
    async fn malformed_requests_and_a_second_node_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = socket_path(dir.path());
        let listener = bind(&path).unwrap();
        let mut client = UnixStream::connect(&path).await.unwrap();
        client.write_all(b"{}\n").await.unwrap();
        assert!(next_request(&listener).await.is_none());
        assert_eq!(client.read(&mut [0; 8]).await.unwrap(), 0, "the client is disconnected");
        assert!(bind(&path).unwrap_err().to_string().contains("--state"));
        let abandoned = dir.path().join("abandoned.sock");
        drop(UnixListener::bind(&abandoned).unwrap());
        assert!(bind(&abandoned).is_ok(), "a socket that no process serves is replaced");
        let _ = std::fs::remove_file(&path);
        let error = ask_line(&path, &Request::STATUS, None).await.unwrap_err().to_string();
        assert!(error.contains("bootfabric up"), "{error}");
    }

    #[test]
    fn without_permission_the_error_says_sudo() {
        let denied = io::Error::from(io::ErrorKind::PermissionDenied);
        assert!(unreachable("/run/x".as_ref(), &denied).to_string().contains("with sudo"));
    }
}
