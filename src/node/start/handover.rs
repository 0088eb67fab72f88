//! Handing a running node over to another process: its state, its secret key and its sockets.
//!
//! The successor asks for it on the control socket ([`accept`]); the running node answers ([`offer`]) with one line of
//! JSON and a byte that carries the sockets (`SCM_RIGHTS`, unix(7)). Listening sockets keep their queues, so no client
//! is refused. A node that refuses answers with an error instead.
//!
//! The successor sends no result, so the node asks it for its status ([`confirm`]). That works with every version.
//! It kills a successor that hangs, because that one holds the sockets and perhaps the store.

use std::fs::File;
use std::io::{ErrorKind, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use model::node_options::NodeConfig;
use model::version::EDITION;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags, recvmsg, sendmsg,
};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, Interest};
use tokio::net::UnixStream;
use tokio::time::{Instant, sleep, timeout};

use crate::control::{self, MAX_ANSWER, Outcome, Request};
use crate::serve::sockets::SocketRole;

/// Maximum number of sockets in one handover.
const MAX_SOCKETS: usize = 16;
/// How long a successor may take to read the node's state.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a node waits until a successor that answers also boots others. It may be waiting for a peer or for memory.
const BOOT_TIMEOUT: Duration = Duration::from_secs(30);
/// Pause between two questions to a successor.
const POLL: Duration = Duration::from_millis(200);

/// What a node hands to its successor, besides the sockets.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Handover {
    /// The node's configuration.
    pub config: NodeConfig,
    /// The node's secret key: the successor is the same node.
    pub key: Vec<u8>,
    /// The leases the node knows, encoded as they are replicated.
    pub leases: Vec<u8>,
    /// The purpose of each socket, in the order in which they follow.
    pub sockets: Vec<SocketRole>,
}

/// The process of a successor.
pub(crate) struct Process {
    id: Pid,
    /// The process's `stat` file in `/proc`. Reading fails after its end, even if another process has got the id.
    stat: File,
}

impl Process {
    /// Returns the process at the other end of `stream`; `None` if it is gone, or in another PID namespace.
    pub(crate) fn behind(stream: &UnixStream) -> Option<Self> {
        Self::with_id(stream.peer_cred().ok()?.pid()?)
    }

    fn with_id(id: i32) -> Option<Self> {
        let stat = File::open(format!("/proc/{id}/stat")).ok()?;
        let id = Pid::from_raw(id);
        if id == Pid::this() { None } else { Some(Self { id, stat }) }
    }

    /// Kills the process. Returns false if it had ended, or belongs to another user.
    fn kill(&self) -> bool {
        self.stat.read_at(&mut [0], 0).is_ok() && kill(self.id, Signal::SIGKILL).is_ok()
    }
}

/// Sends `handover` and its sockets to a successor; `sockets` are in the order of `handover.sockets`.
pub(crate) async fn offer(
    mut successor: UnixStream,
    handover: &Handover,
    sockets: impl IntoIterator<Item = &OwnedFd>,
) -> anyhow::Result<()> {
    let sockets: Vec<_> = sockets.into_iter().map(AsFd::as_fd).collect();
    ensure!(
        sockets.len() == handover.sockets.len() && sockets.len() <= MAX_SOCKETS,
        "sockets and roles differ in number"
    );
    let sent = timeout(READ_TIMEOUT, control::answer(&mut successor, handover)).await;
    sent.ok().context("the successor does not read")?.context("the successor closed the connection")?;
    let send = || {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_SOCKETS))];
        let mut ancillary = SendAncillaryBuffer::new(&mut space);
        ancillary.push(SendAncillaryMessage::ScmRights(&sockets));
        Ok(sendmsg(&successor, &[IoSlice::new(b"F")], &mut ancillary, SendFlags::empty())?)
    };
    let sent = successor.async_io(Interest::WRITABLE, send).await;
    sent.context("cannot pass the sockets to the successor").map(drop)
}

/// Waits until the successor serves the control socket `path`, and boots others if it `must_boot`.
///
/// The caller must have closed that socket, so that it refuses connections as soon as the successor is gone.
///
/// # Errors
/// If the successor has ended. Its `process` is killed if it gives no answer for the time `silence`.
pub(crate) async fn confirm(
    path: &Path,
    must_boot: bool,
    process: Option<Process>,
    silence: Duration,
) -> anyhow::Result<()> {
    #[derive(Deserialize)]
    struct Status {
        serves_boot: bool,
    }

    let mut first_answer = None;
    let mut kill_at = Instant::now() + silence;
    let mut is_killed = false;
    loop {
        match UnixStream::connect(path).await.map_err(|error| error.kind()) {
            Err(ErrorKind::ConnectionRefused) if is_killed => {
                bail!("the successor gave no answer for {} s, and was killed", silence.as_secs())
            }
            Err(ErrorKind::ConnectionRefused) => {
                bail!("the successor ended before it served: see its output")
            }
            // This process cannot find out whether the successor serves. It assumes so: two nodes are worse than none.
            Err(ErrorKind::NotFound | ErrorKind::PermissionDenied) => return Ok(()),
            // Other errors are temporary: the queue is full, or the successor is just ending.
            _ => {}
        }
        if let Ok(line) = control::ask_line(path, &Request::STATUS, Some(silence / 3)).await {
            kill_at = Instant::now() + silence;
            let boots = serde_json::from_str::<Status>(&line).map_or(true, |status| status.serves_boot);
            let answers_since = *first_answer.get_or_insert_with(Instant::now);
            if boots || !must_boot || answers_since.elapsed() >= BOOT_TIMEOUT {
                return Ok(());
            }
        } else if Instant::now() >= kill_at {
            if process.as_ref().is_some_and(Process::kill) {
                is_killed = true;
            } else {
                tracing::error!(
                    "the successor does not answer, and nobody serves: end it, and this process serves again"
                );
            }
            kill_at = Instant::now() + silence;
        }
        sleep(POLL).await;
    }
}

/// Takes over from the node behind the control socket `path`, which then finishes its transfers and executes `then`, if
/// given.
pub(crate) async fn accept(
    path: &Path,
    then: Option<PathBuf>,
) -> anyhow::Result<(Handover, Vec<(SocketRole, OwnedFd)>)> {
    let mut reader =
        control::ask(path, &Request::HandOver { then, edition: EDITION }).await?.take(MAX_ANSWER);
    let mut line = Vec::new();
    // Byte by byte: a buffered reader would swallow the byte after the line, which carries the sockets.
    loop {
        match reader.read_u8().await.context("the running node did not answer")? {
            b'\n' => break,
            byte => line.push(byte),
        }
    }
    if let Ok(Err(why)) = serde_json::from_slice::<Outcome<()>>(&line) {
        bail!(why);
    }
    let handover: Handover =
        serde_json::from_slice(&line).context("the running node has an incompatible version")?;
    let stream = reader.into_inner();
    let received = stream.async_io(Interest::READABLE, || receive_sockets(&stream)).await;
    let sockets = received.context("the running node did not pass its sockets")?;
    ensure!(
        sockets.len() == handover.sockets.len(),
        "the running node passed {} sockets, not {}",
        sockets.len(),
        handover.sockets.len()
    );
    let sockets = handover.sockets.iter().copied().zip(sockets).collect();
    Ok((handover, sockets))
}

fn receive_sockets(from: &UnixStream) -> std::io::Result<Vec<OwnedFd>> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_SOCKETS))];
    let mut ancillary = RecvAncillaryBuffer::new(&mut space);
    recvmsg(from, &mut [IoSliceMut::new(&mut [0])], &mut ancillary, RecvFlags::CMSG_CLOEXEC)?;
    let sockets = ancillary.drain().filter_map(|message| match message {
        RecvAncillaryMessage::ScmRights(sockets) => Some(sockets),
        _ => None,
    });
    Ok(sockets.flatten().collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::{bind, next_request, socket_path};
    use crate::subjects::{Options, Origin};

    #[tokio::test]
    async fn a_successor_counts_only_once_it_boots_others() {
        let dir = tempfile::tempdir().unwrap();
        let path = socket_path(dir.path());
        for (answers, is_confirmed) in [(&[][..], false), (&[false], false), (&[false, true], true)] {
            let listener = bind(&path).unwrap();
            let successor = async move {
                for serves_boot in answers {
                    // A connection without a request only tests the socket.
                    let mut pending = loop {
                        if let Some(pending) = next_request(&listener).await {
                            break pending;
                        }
                    };
                    let status = serde_json::json!({ "serves_boot": serves_boot });
                    control::answer(&mut pending.stream, &status).await.unwrap();
                }
                drop(listener);
            };
            let confirmed = confirm(&path, true, None, crate::own::upgrade::SILENCE_TIMEOUT);
            assert_eq!(tokio::join!(confirmed, successor).0.is_ok(), is_confirmed, "{answers:?}");
        }
    }

    #[tokio::test]
    async fn a_successor_that_hangs_is_killed() {
        use std::os::unix::process::ExitStatusExt;
        let dir = tempfile::tempdir().unwrap();
        let path = socket_path(dir.path());
        // It holds the control socket, and never accepts a client.
        let socket = OwnedFd::from(bind(&path).unwrap().into_std().unwrap());
        let mut hanging = std::process::Command::new("sleep").arg("100").stdin(socket).spawn().unwrap();
        let process = || Process::with_id(hanging.id().try_into().unwrap());
        let same = process().unwrap();
        let error = confirm(&path, true, process(), Duration::from_millis(300)).await.unwrap_err();
        assert!(error.to_string().contains("was killed"), "{error}");
        assert_eq!(hanging.wait().unwrap().signal(), Some(Signal::SIGKILL as i32));
        assert!(!same.kill(), "its id may belong to another process by now");
    }

    #[tokio::test]
    async fn state_and_sockets_pass_to_a_successor() {
        let dir = tempfile::tempdir().unwrap();
        let path = socket_path(dir.path());
        let listener = bind(&path).unwrap();
        let successor = tokio::spawn(async move { accept(&path, None).await.unwrap() });
        let pending = next_request(&listener).await.unwrap();
        assert_eq!(pending.request, Request::HandOver { then: None, edition: EDITION });
        let service = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = service.local_addr().unwrap();
        let handover = Handover {
            config: Options::example(Origin::Operator, |_| ()).config("eth0"),
            key: vec![7; 68],
            leases: vec![1; 100_000],
            sockets: vec![SocketRole::Http],
        };
        offer(pending.stream, &handover, &[service.into()]).await.unwrap();
        let (received, mut sockets) = successor.await.unwrap();
        assert_eq!((received.key, received.leases.len()), (vec![7; 68], 100_000));
        let (role, socket) = sockets.remove(0);
        assert_eq!(role, SocketRole::Http);
        assert_eq!(std::net::TcpListener::from(socket).local_addr().unwrap(), address);
    }
}
