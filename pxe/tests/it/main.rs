//! Integration tests of the crate: real sockets and real clients. They are one program, because linking one takes
//! seconds.

#![allow(
    dead_code,
    unreachable_pub,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a step that fails is a test that fails; modules share helpers"
)]

mod dhcp_driver;
mod dhcp_lab;
mod file_corpora;
mod file_protocols;
mod file_service_support;
mod http_loopback;
mod http_pages;
mod tftp_loopback;
