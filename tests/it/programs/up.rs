//! The errors of `up` on a host with an interface.

use std::net::UdpSocket;
use std::process::Command;

use netlab::{Host, Lab};
use testkit::operator::Operator;
use testkit::parts::{failed, has};
use testkit::this_program;

/// Returns the command `up` of an operator with a new fabric, on a host of `lab`.
fn up(lab: &Lab, operator: &Operator) -> anyhow::Result<(Host, Command)> {
    let host = lab.host("origin", &lab.switch("sw0")?)?;
    let mut command = host.command(this_program());
    command
        .args("up --interface eth0 --fabric home --state state".split(' '))
        .current_dir(&operator.directory);
    Ok((host, command))
}

#[test]
fn without_an_image_the_error_names_the_next_step() -> anyhow::Result<()> {
    if !netlab::ready_or_skip()? {
        return Ok(());
    }
    let lab = Lab::new("noimage")?;
    let operator = Operator::with_fabric("");
    let (_host, mut command) = up(&lab, &operator)?;
    has(&failed(&command.output()?), &["bootfabric image build"]);
    Ok(())
}

#[test]
fn the_error_for_a_port_in_use_names_its_owner() -> anyhow::Result<()> {
    if !netlab::ready_or_skip()? {
        return Ok(());
    }
    let lab = Lab::new("inuse")?;
    let operator = Operator::with_fabric("");
    let (host, mut command) = up(&lab, &operator)?;
    // With a peer instead of an image: the ports are checked before the download starts.
    command.args(["--peer", "10.77.0.250", "--address", "10.77.0.1/22"]);
    let _owner = host.run_in(|| UdpSocket::bind("0.0.0.0:67"))??;
    has(&failed(&command.output()?), &["67", "in use", &std::process::id().to_string()]);
    Ok(())
}
