//! A cold start from the [usual boot server](crate::boot_server).

use std::os::unix::fs::symlink;

use fabric::trust::Release;
use lab::light::http;

use crate::field::{Run, SERVER, Setup, Testbed};
use crate::{boot_server, racks};

pub(crate) fn run(setup: &Setup) -> Run {
    let field = Testbed::new(setup);
    start_server(&field, setup);
    field.power_on("central", |machine, booted| {
        let url = booted.argument("fetch").unwrap();
        let timeout = machine.deadline - machine.powered_on;
        let size = http::download(machine.host, url, timeout, &mut std::io::sink()).unwrap();
        assert_eq!(size, setup.release.root.size);
        None
    })
}

fn start_server(field: &Testbed<'_>, setup: &Setup) {
    let files = field.scratch().join("www");
    std::fs::create_dir(&files).unwrap();
    let Release { kernel, first_stage, root, .. } = &setup.release;
    for (name, blob) in [("kernel", kernel), ("first-stage", first_stage), ("root", root)] {
        symlink(setup.home.join("store/blobs").join(blob.blob.to_string()), files.join(name)).unwrap();
    }
    let base = format!("http://{SERVER}");
    let script = format!("#!ipxe\nkernel {base}/kernel fetch={base}/root\ninitrd {base}/first-stage\nboot\n");
    std::fs::write(files.join(boot_server::SCRIPT), script).unwrap();
    let range = |prefix| format!("--dhcp-range={prefix}.16,{prefix}.250,255.255.255.0,3600");
    let ranges: Vec<String> = (0..setup.racks).map(racks::prefix).map(range).collect();
    boot_server::start(&field.server, &files, &ranges, field.scratch());
}
