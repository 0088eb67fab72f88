//! BMCs that are busy, ignore a request, or describe their machines in a vendor's own way.

use super::mock::{self, Mock, PASSWORD, Vendor};
use super::{PATIENT, configure, partly, store};
use crate::configuration::operator::{Operator, has};

/// Returns an operator whose machines `n1`, `n2` and so on are on, and have the BMCs of these vendors.
fn cluster<const N: usize>(vendors: [Vendor; N]) -> (Operator, [Mock; N]) {
    let operator = Operator::new();
    let (key, _) = mock::key(&operator, mock::RSA);
    let mocks = vendors.map(|vendor| Mock::start(vendor, &key, true));
    configure(&operator, mocks.iter().map(|mock| mock.port), "");
    store(&operator, "all", PASSWORD);
    (operator, mocks)
}

#[test]
fn a_cycle_outlasts_a_busy_bmc_but_does_not_lock_the_account() {
    let (operator, mocks) = cluster([Vendor::Plain; 3]);
    for (mock, troubles) in mocks.iter().zip([vec![503; 6], vec![500, 401, 400], vec![401; 5]]) {
        mock.state().troubles = troubles;
    }
    let printed = partly(operator.run(&["power", "cycle", "all", PATIENT]));
    has(&printed, &["n[1-2]: switched off and on\n", "n3: FAILED: the cycle stopped halfway"]);
    assert_eq!(mocks.each_ref().map(|mock| mock.state().did.join(" ")), ["off on", "off on", "off"]);
    assert_eq!(mocks.each_ref().map(|mock| mock.state().troubles.len()), [0, 0, 3]);
}

#[test]
fn a_new_bmc_asks_for_another_password() {
    let (operator, _mocks) = cluster([Vendor::Unpacked]);
    has(
        &partly(operator.run(&["power", "status", "n1", PATIENT])),
        &["(HTTP 403, too old): change the password"],
    );
}

#[test]
fn a_network_boot_that_the_bmc_ignores_leaves_the_machine_as_it_is() {
    let (operator, mocks) = cluster([Vendor::Forgetful, Vendor::Forgetful, Vendor::Lenovo]);
    mocks[1].state().is_on = false;
    let printed = partly(operator.run(&["power", "cycle", "all", "--network-boot", PATIENT]));
    has(&printed, &["n[1-2]: FAILED: the BMC accepts the network boot, but does not set it"]);
    assert_eq!(mocks.each_ref().map(|mock| mock.state().did.join(" ")), ["", "", "off on:pxe"]);
}

#[test]
fn a_network_boot_is_uefi_by_default_and_changes_no_lasting_mode() {
    let (operator, mocks) = cluster([Vendor::Plain, Vendor::Dell, Vendor::Dell, Vendor::Hpe]);
    for mock in &mocks[2..] {
        mock.state().boot[mock::MODE] = "Legacy".into();
    }
    let modes = || mocks.each_ref().map(|mock| std::mem::take(&mut mock.state().modes).join(" "));
    operator.done(&["power", "cycle", "all", "--network-boot", "--yes", PATIENT]);
    assert_eq!(modes(), ["UEFI", "", "", ""]);
    operator.done(&["power", "cycle", "all", "--network-boot", "--bios", "--yes", PATIENT]);
    assert_eq!(modes(), ["Legacy", "Legacy", "", ""]);
    assert_eq!(mocks.each_ref().map(|mock| mock.state().did.join(" ")), ["off on:pxe off on:pxe"; 4]);
}

#[test]
fn a_gpu_board_is_not_mistaken_for_the_machine() {
    let (operator, [mock]) = cluster([Vendor::Gpu]);
    assert_eq!(
        operator.done(&["power", "cycle", "n1", "--network-boot", PATIENT]),
        "n1: switched off and on\n"
    );
    assert_eq!(mock.state().did, ["off", "on:pxe"]);
}
