//! Both file services over the same files.

use std::net::Ipv4Addr;
use std::sync::Arc;

use async_trait::async_trait;
use pxe::bind;
use pxe::files::{BootFiles, FileError, FileRequest, ServedFile, Service};
use pxe::http::{HttpConfig, HttpServer};
use pxe::tftp::{TftpConfig, TftpServer};
use tokio_util::sync::CancellationToken;

use crate::file_service_support::{program, run};

/// Answers each request with the name of its protocol.
struct Protocols;

#[async_trait]
impl BootFiles for Protocols {
    async fn open(&self, _: &FileRequest) -> Result<ServedFile, FileError> {
        Err(FileError::NotFound)
    }

    async fn open_over(&self, service: Service, _: &FileRequest) -> Result<ServedFile, FileError> {
        Ok(ServedFile::memory("text/plain", format!("{service:?}")))
    }
}

#[tokio::test]
async fn a_request_names_its_protocol_on_any_port() {
    let stop = CancellationToken::new();
    let any_port = (Ipv4Addr::LOCALHOST, 0).into();
    let files = Arc::new(Protocols);
    let listener = bind::tcp(any_port).unwrap();
    let http = HttpServer::serve(listener, files.clone(), HttpConfig::default(), stop.clone()).unwrap();
    let socket = bind::udp(any_port, None).unwrap();
    let tftp = TftpServer::serve(socket, files, TftpConfig::default(), stop.clone()).unwrap();
    for (url, expected) in [
        (format!("http://{}/boot.efi", http.local_addr()), "Http"),
        (format!("tftp://{}/boot.efi", tftp.local_addr()), "Tftp"),
    ] {
        let (has_succeeded, answer, error) = run(program("curl").args(["-sS", "--noproxy", "*", &url])).await;
        assert!(has_succeeded, "{error}");
        assert_eq!(answer, expected.as_bytes());
    }
    stop.cancel();
}
