//! The admission handshake: three messages on a connection that Noise has set up and nothing else uses yet.
//!
//! ```text
//! dialler                        listener
//!    ── Credentials ──────────────►        my membership, yours if I know it; or who I am
//!    ◄─────────────────────── Reply ──     accepted: my membership, yours, a token; or refused
//!    ── Reply ────────────────────►        likewise
//! ```
//!
//! A listener that refuses a withdrawn membership then sends the signed withdrawal, so that the dialler need not trust
//! its word.
//!
//! Each message is its length (16 bit, big endian) and its body in the crate's encoding. The caller sets the deadline.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use futures::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Refusal;
use super::control::{AdmissionControl, ConnectionGuard, Remote};
use super::message::{Credentials, Reply};
use crate::codec::{self, CodecError};
use crate::trust::SignedHead;

/// Longest message: two vouchers, each with a head, and an applicant.
const MAX_MESSAGE: usize = 2 * SignedHead::MAX_BYTES + 512;

/// Why the handshake failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HandshakeError {
    #[error("the connection broke during the admission handshake")]
    Io(#[from] io::Error),
    #[error("the peer violated the protocol of the admission handshake")]
    Malformed(#[from] CodecError),
    #[error("an admission message of {len} bytes, at most {MAX_MESSAGE} are allowed")]
    TooLong { len: usize },
    #[error("the peer refused this node ({0:?})")]
    Refused(Refusal),
    #[error("the peer is not a member of this fabric ({0:?})")]
    NotMember(Refusal),
    #[error("cannot get random bytes for a token")]
    Random(#[from] getrandom::Error),
}

/// Runs the handshake as the dialler.
pub(crate) async fn dial(
    control: &Arc<AdmissionControl>,
    remote: Remote,
    io: &mut (impl AsyncRead + AsyncWrite + Unpin),
) -> Result<ConnectionGuard, HandshakeError> {
    write(io, &control.credentials(remote.node)).await?;
    let answer: Reply = read(io).await?;
    if matches!(answer, Reply::Refused { why: Refusal::Withdrawn, .. })
        && let Ok(withdrawal) = read(io).await
    {
        control.merge_withdrawal(withdrawal);
    }
    let refused = matches!(answer, Reply::Refused { .. });
    let (closing, outcome) = control.close(remote, answer, Instant::now())?;
    if let Some(closing) = closing {
        write(io, &closing).await?;
    }
    outcome.map_err(if refused { HandshakeError::Refused } else { HandshakeError::NotMember })
}

/// Runs the handshake as the listener.
pub(crate) async fn listen(
    control: &Arc<AdmissionControl>,
    remote: Remote,
    io: &mut (impl AsyncRead + AsyncWrite + Unpin),
) -> Result<ConnectionGuard, HandshakeError> {
    let credentials: Credentials = read(io).await?;
    let shown = credentials.mine.clone();
    let (reply, guard) = control.answer(remote, credentials, Instant::now())?;
    write(io, &reply).await?;
    match (reply, guard) {
        (Reply::Accepted(_), Some(guard)) => {
            let closing = read(io).await?;
            control.closed(remote, closing, Instant::now()).map_err(HandshakeError::Refused)?;
            Ok(guard)
        }
        (Reply::Refused { why, .. }, _) => {
            if why == Refusal::Withdrawn
                && let Some(withdrawal) = shown.and_then(|shown| control.withdrawal_of(&shown, remote.node))
            {
                // Fails if the dialler has closed the connection.
                let _ = write(io, &withdrawal).await;
            }
            Err(HandshakeError::NotMember(why))
        }
        (Reply::Accepted(_), None) => Err(HandshakeError::NotMember(Refusal::NotAdmitted)),
    }
}

async fn write(io: &mut (impl AsyncWrite + Unpin), message: &impl Serialize) -> Result<(), HandshakeError> {
    let body = codec::encode("admission message", message)?;
    let len = u16::try_from(body.len()).map_err(|_| HandshakeError::TooLong { len: body.len() })?;
    io.write_all(&[&len.to_be_bytes(), body.as_slice()].concat()).await?;
    Ok(io.flush().await?)
}

async fn read<T: DeserializeOwned>(io: &mut (impl AsyncRead + Unpin)) -> Result<T, HandshakeError> {
    let mut len = [0; 2];
    io.read_exact(&mut len).await?;
    let len = usize::from(u16::from_be_bytes(len));
    if len > MAX_MESSAGE {
        return Err(HandshakeError::TooLong { len });
    }
    let mut body = vec![0; len];
    io.read_exact(&mut body).await?;
    Ok(codec::decode("admission message", &body)?)
}
