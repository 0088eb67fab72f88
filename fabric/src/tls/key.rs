//! Signs with a node's key in TLS, and accepts exactly one key from the server.

use std::sync::Arc;

use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::pki_types::{
    CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime, alg_id,
};
use tokio_rustls::rustls::sign::{CertifiedKey, Signer, SigningKey, public_key_to_spki};
use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, Error, SignatureAlgorithm, SignatureScheme,
};

use crate::id::NodeId;
use crate::swarm::{NodeKey, NodePublicKey};

/// Returns the key with its public key as a `SubjectPublicKeyInfo` in place of a certificate (RFC 7250 section 3).
pub(super) fn certified(key: &NodeKey) -> CertifiedKey {
    presenting(key, key.public())
}

/// Returns a key that presents `shown` as its public key; only tests pass a key other than its own.
pub(super) fn presenting(key: &NodeKey, shown: NodePublicKey) -> CertifiedKey {
    let shown = CertificateDer::from(spki(shown).as_ref().to_vec());
    CertifiedKey::new(vec![shown], Arc::new(NodeSigner(key.clone())))
}

/// Encodes a public key (RFC 8410 section 4).
fn spki(key: NodePublicKey) -> SubjectPublicKeyInfoDer<'static> {
    public_key_to_spki(&alg_id::ED25519, key.as_bytes())
}

#[derive(Debug, Clone)]
struct NodeSigner(NodeKey);

impl SigningKey for NodeSigner {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        let offered = offered.contains(&SignatureScheme::ED25519);
        offered.then(|| -> Box<dyn Signer> { Box::new(self.clone()) })
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some(spki(self.0.public()))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ED25519
    }
}

impl Signer for NodeSigner {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        self.0.sign(message).map_err(|error| Error::General(error.to_string()))
    }

    fn scheme(&self) -> SignatureScheme {
        SignatureScheme::ED25519
    }
}

/// Decodes what [`spki`] has encoded.
fn shown_key(shown: &[u8]) -> Option<NodePublicKey> {
    let key = NodePublicKey::from_bytes(*shown.last_chunk()?);
    (shown == spki(key).as_ref()).then_some(key)
}

/// Accepts one key from the server: that of the node with this id.
#[derive(Debug)]
pub(super) struct ExpectedKey(pub(super) NodeId);

impl ServerCertVerifier for ExpectedKey {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if shown_key(shown.as_ref()).and_then(|key| key.node_id()) == Some(self.0) {
            return Ok(ServerCertVerified::assertion());
        }
        Err(Error::General("the server does not have the expected key".into()))
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General("only TLS 1.3 is supported".into()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        // `verify_server_cert` has compared the presented key with the expected one.
        let is_signed =
            shown_key(shown.as_ref()).is_some_and(|key| key.verifies(message, signed.signature()));
        if signed.scheme == SignatureScheme::ED25519 && is_signed {
            return Ok(HandshakeSignatureValid::assertion());
        }
        Err(CertificateError::BadSignature.into())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}
