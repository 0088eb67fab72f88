//! The usual boot server: dnsmasq answers DHCP, and nginx serves script, kernel, first stage and root.

use std::net::TcpStream;
use std::os::unix::fs::symlink;

use fabric::trust::Release;
use netlab::wait_until;

use crate::field::{Field, PATIENCE, Run, SERVER, Setup};
use crate::{firmware, racks};

pub(crate) fn run(setup: &Setup) -> Run {
    let field = Field::new(setup);
    start_nginx(&field, setup);
    start_dnsmasq(&field, setup);
    field.power_on("central", |machine, booted| {
        let url = booted.argument("fetch").unwrap();
        let size = firmware::download(machine, url, None, &mut std::io::sink()).unwrap();
        assert_eq!(size, setup.release.root.size);
        None
    })
}

fn start_nginx(field: &Field<'_>, setup: &Setup) {
    let files = field.scratch().join("www");
    std::fs::create_dir(&files).unwrap();
    let Release { kernel, first_stage, root, .. } = &setup.release;
    for (name, blob) in [("kernel", kernel), ("first-stage", first_stage), ("root", root)] {
        symlink(setup.home.join("store/blobs").join(blob.blob.to_string()), files.join(name)).unwrap();
    }
    let base = format!("http://{SERVER}");
    let script = format!("#!ipxe\nkernel {base}/kernel fetch={base}/root\ninitrd {base}/first-stage\nboot\n");
    std::fs::write(files.join("boot.ipxe"), script).unwrap();
    // A client that shares a slow link with many others may need minutes to empty its socket's buffer.
    let config = format!(
        "user root; worker_processes auto; daemon off; pid {dir}/nginx.pid; error_log stderr; events {{}}\n\
         http {{ access_log off; sendfile on; tcp_nopush on; send_timeout 1h; client_body_temp_path {dir}; \
         proxy_temp_path {dir}; fastcgi_temp_path {dir}; uwsgi_temp_path {dir}; scgi_temp_path {dir}; \
         server {{ listen {SERVER}:80; root {}; }} }}\n",
        files.display(),
        dir = field.scratch().display(),
    );
    let path = field.scratch().join("nginx.conf");
    std::fs::write(&path, config).unwrap();
    let server = &field.server;
    let nginx = server.spawn("nginx", server.command("nginx").arg("-c").arg(path)).unwrap();
    wait_until("nginx", PATIENCE, || server.run_in(|| TcpStream::connect((SERVER, 80))).ok()?.ok())
        .unwrap_or_else(|error| panic!("{error}: {}", nginx.describe()));
}

fn start_dnsmasq(field: &Field<'_>, setup: &Setup) {
    let mut command = field.server.command("dnsmasq");
    command.args(["--keep-in-foreground", "--log-facility=-", "--conf-file=/dev/null", "--pid-file="]);
    // By default it pings each address first, for three seconds, one after the other.
    command.args(["--port=0", "--no-ping", "--bind-interfaces", "--interface", field.server.interface()]);
    command.args(["--dhcp-range", "10.77.0.16,10.77.3.239,255.255.252.0,3600"]);
    command.args(
        (0..setup.racks)
            .map(racks::prefix)
            .map(|at| format!("--dhcp-range={at}.16,{at}.250,255.255.255.0,3600")),
    );
    command.arg(format!("--dhcp-boot=http://{SERVER}/boot.ipxe"));
    command.arg(format!("--dhcp-leasefile={}", field.scratch().join("leases").display()));
    let dnsmasq = field.server.spawn("dnsmasq", &mut command).unwrap();
    dnsmasq.wait_for_log("DHCP, IP range", PATIENCE).unwrap();
}
