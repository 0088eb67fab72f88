//! BMCs that are busy, ignore a request, or describe their machines in a vendor's own way.

use insta::assert_snapshot;
use serde_json::{Value, json};
use testkit::operator::Operator;

use super::mock::{self, Mock, PASSWORD, Vendor};
use super::{LONG_TIMEOUT, configure, store, transcript};

/// Returns an operator whose machines `n1`, `n2` and so on are on, and have the BMCs of these vendors.
fn cluster<const N: usize>(vendors: [Vendor; N]) -> (Operator, [Mock; N]) {
    let operator = Operator::with_fabric("");
    let (key, _) = mock::key(&operator, mock::Tls::Usual);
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
    assert_snapshot!(transcript(&operator, "power cycle all"));
    assert_eq!(mocks.each_ref().map(|mock| mock.state().did.join(" ")), ["off on", "off on", "off"]);
    assert_eq!(mocks.each_ref().map(|mock| mock.state().troubles.len()), [0, 0, 3]);
}

#[test]
fn a_new_bmc_asks_for_another_password() {
    let (operator, _mocks) = cluster([Vendor::Unpacked]);
    assert_snapshot!(transcript(&operator, "power status n1"));
}

#[test]
fn a_network_boot_that_the_bmc_ignores_leaves_the_machine_as_it_is() {
    let (operator, mocks) = cluster([Vendor::Forgetful, Vendor::Forgetful, Vendor::Lenovo]);
    mocks[1].state().is_on = false;
    assert_snapshot!(transcript(&operator, "power cycle all --network-boot"));
    assert_eq!(mocks.each_ref().map(|mock| mock.state().did.join(" ")), ["", "", "off on:pxe"]);
}

#[test]
fn a_network_boot_is_uefi_by_default_and_changes_no_lasting_mode() {
    let (operator, mocks) = cluster([Vendor::Plain, Vendor::Dell, Vendor::Dell, Vendor::Hpe]);
    for mock in &mocks[2..] {
        mock.state().boot[mock::MODE] = "Legacy".into();
    }
    let modes = || mocks.each_ref().map(|mock| std::mem::take(&mut mock.state().modes).join(" "));
    operator.done(&format!("power cycle all --network-boot --yes {LONG_TIMEOUT}")).unwrap();
    assert_eq!(modes(), ["UEFI", "", "", ""]);
    operator.done(&format!("power cycle all --network-boot --bios --yes {LONG_TIMEOUT}")).unwrap();
    assert_eq!(modes(), ["Legacy", "Legacy", "", ""]);
    assert_eq!(mocks.each_ref().map(|mock| mock.state().did.join(" ")), ["off on:pxe off on:pxe"; 4]);
}

#[test]
fn a_gpu_board_is_not_mistaken_for_the_machine() {
    let (operator, [mock]) = cluster([Vendor::Gpu]);
    assert_eq!(
        operator.printed(&format!("power cycle n1 --network-boot {LONG_TIMEOUT}")).unwrap(),
        "n1: switched off and on\n"
    );
    assert_eq!(mock.state().did, ["off", "on:pxe"]);
}

#[test]
fn only_a_real_card_with_a_known_link_names_a_machine() {
    const MAC: &str = "00:00:5e:00:53:01";
    const OTHER: &str = "00:00:5e:00:53:02";
    let nic = |mac: &str, link: Option<&str>, more: Value| {
        let mut nic = more;
        nic["MACAddress"] = mac.into();
        nic["LinkStatus"] = link.into();
        nic
    };
    let up = Some("LinkUp");
    let down = Some("LinkDown");
    let plain = || json!({});
    let disabled = || json!({ "InterfaceEnabled": false });
    let vlan = || json!({ "EthernetInterfaceType": "Virtual" });
    let to_bmc =
        nic("00:00:5e:00:53:ff", up, json!({ "Links": { "HostInterface": { "@odata.id": "/usb" } } }));
    let adapter = || vec![(OTHER, "Down"), (MAC, "Up")];
    let (operator, [mock]) = cluster([Vendor::Plain]);
    for (shape, nics, ports, is_known) in [
        ("Dell", vec![nic(OTHER, down, plain()), nic(MAC, None, disabled())], vec![], false),
        ("HPE", vec![nic(MAC, None, json!({ "InterfaceEnabled": null }))], vec![], false),
        (
            "Supermicro",
            vec![json!({ "MACAddress": MAC, "Status": { "State": "Disabled" } }), to_bmc.clone()],
            vec![],
            false,
        ),
        ("Lenovo", vec![to_bmc.clone()], adapter(), true),
        ("AMI", vec![nic(OTHER, down, disabled()), nic(MAC, up, plain())], vec![], true),
        ("DMTF", vec![nic(MAC, up, plain()), nic(MAC, up, vlan()), to_bmc.clone()], vec![], true),
        ("zeros", vec![nic("00:00:00:00:00:00", up, plain())], adapter(), true),
        ("only the link to the BMC", vec![to_bmc.clone()], vec![], false),
        ("only a VLAN", vec![nic(MAC, up, vlan())], vec![], false),
        ("disabled", vec![nic(MAC, up, disabled())], vec![], false),
        ("InfiniBand", vec![nic(MAC, up, json!({ "LinkNetworkTechnology": "InfiniBand" }))], vec![], false),
    ] {
        mock.state().nics = nics;
        mock.state().ports = ports;
        let named = operator.printed(&format!("config name n1 --bmc {LONG_TIMEOUT}")).unwrap();
        assert!(named.contains(if is_known { MAC } else { "uuid = " }), "{shape}: {named}");
    }
}
