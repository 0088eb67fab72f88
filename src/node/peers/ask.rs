//! Requests a small file from another node, whether that is a peer or not.
//!
//! In a private fabric it uses the members' service, over TLS and with a [pass]: a token that this node signs for the other one.

use anyhow::Context;
use fabric::swarm::{MemberInfo, NodeKey, SwarmHandle};
use fabric::tls::{TlsClient, pass};
use machine::http::Get;
use tokio::net::TcpStream;

use crate::transfer::service::service_for_members;

/// Longest answer in bytes. The hardware of a server with 500 disks needs 100 kB.
const MAX_ANSWER: u64 = 256 << 10;

/// Returns the file `name` of a member; `None` if it has no such file.
pub(super) async fn get(
    swarm: &SwarmHandle,
    key: &NodeKey,
    member: &MemberInfo,
    name: &str,
) -> anyhow::Result<Option<String>> {
    let is_private = swarm.is_private();
    let at = service_for_members(member, is_private);
    let stream =
        TcpStream::connect(at).await.with_context(|| format!("cannot connect to TCP port {}", at.port()))?;
    let request = Get::new(at, &format!("/{name}"), MAX_ANSWER);
    if !is_private {
        return request.send(stream).await;
    }
    let stream = TlsClient::for_node(member.node)?.connect(stream).await?;
    let pass = pass::sign(key, member.node).context("the key of this node cannot sign")?;
    request.with_token(pass).send(stream).await
}
