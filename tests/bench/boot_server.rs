//! The usual boot server: dnsmasq answers DHCP, and nginx serves the script, the kernel, the initramfs and the root.

use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use netlab::{Host, wait_until};

/// The address of the server.
pub(crate) const ADDRESS: &str = "10.77.0.1";
/// The name of the script among the files.
pub(crate) const SCRIPT: &str = "boot.ipxe";
/// Longest time until a program is ready.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Serves the directory `files` from `server`. `dhcp` has further options of dnsmasq; `scratch` is for their state.
pub(crate) fn start(server: &Host, files: &Path, dhcp: &[String], scratch: &Path) {
    start_nginx(server, files, scratch);
    start_dnsmasq(server, dhcp, scratch);
}

fn start_nginx(server: &Host, files: &Path, scratch: &Path) {
    // A client that shares a slow link with many others may need minutes to empty its socket's buffer.
    let config = format!(
        "user root; worker_processes auto; daemon off; pid {dir}/nginx.pid; error_log stderr; events {{}}\n\
         http {{ access_log off; sendfile on; tcp_nopush on; send_timeout 1h; client_body_temp_path {dir}; \
         proxy_temp_path {dir}; fastcgi_temp_path {dir}; uwsgi_temp_path {dir}; scgi_temp_path {dir}; \
         server {{ listen {ADDRESS}:80; root {}; }} }}\n",
        files.display(),
        dir = scratch.display(),
    );
    let path = scratch.join("nginx.conf");
    std::fs::write(&path, config).unwrap();
    let nginx = server.spawn("nginx", server.command("nginx").arg("-c").arg(path)).unwrap();
    wait_until("nginx", TIMEOUT, || server.run_in(|| TcpStream::connect((ADDRESS, 80))).ok()?.ok())
        .unwrap_or_else(|error| panic!("{error}: {}", nginx.describe()));
}

fn start_dnsmasq(server: &Host, options: &[String], scratch: &Path) {
    let mut command = server.command("dnsmasq");
    command.args(["--keep-in-foreground", "--log-facility=-", "--conf-file=/dev/null", "--pid-file="]);
    // By default it pings each address first, for three seconds, one after the other.
    command.args(["--port=0", "--no-ping", "--bind-interfaces", "--interface", server.interface()]);
    command.args(["--dhcp-range", "10.77.0.16,10.77.3.239,255.255.252.0,3600"]);
    // iPXE's setting `no-pxedhcp`: it does not wait for a second DHCP server.
    command.arg("--dhcp-option=encap:175,176,1b");
    command.args(options);
    command.arg(format!("--dhcp-boot=http://{ADDRESS}/{SCRIPT}"));
    command.arg(format!("--dhcp-leasefile={}", scratch.join("leases").display()));
    let dnsmasq = server.spawn("dnsmasq", &mut command).unwrap();
    dnsmasq.wait_for_log("DHCP, IP range", TIMEOUT).unwrap();
}
