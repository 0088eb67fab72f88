//! `rollout status --follow --reset-hung`, beside a mock of the node.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixListener;
use std::sync::Arc;

use operator::home::Home;
use rollout::status::{RolloutMachine, RolloutStatus};
use rollout::{Action, Rollout, State};
use serde_json::json;
use testkit::operator::Operator;

use super::mock::{self, Mock, PASSWORD, Vendor};
use super::{configure, store};

fn machine(number: u8, state: State, online: bool, seconds: u64) -> RolloutMachine {
    let mac = format!("52:54:00:00:00:0{number}");
    let name = format!("n{number}");
    RolloutMachine { mac, name, state, online, seconds, ..RolloutMachine::default() }
}

fn blocked(machines: Vec<RolloutMachine>) -> RolloutStatus {
    let rollout = Rollout { id: 7, patience: 600, max_down: 1, ..Rollout::default() };
    RolloutStatus {
        scope: "all".into(),
        rollout,
        machines,
        held_by_member: false,
        blocked: true,
        in_conflict: false,
        health_timeout: 0,
    }
}

#[test]
fn only_a_silent_machine_on_trial_hangs() {
    let hung = |status: &RolloutStatus| {
        bmc::last_resort::hung(status, |machine| machine.name == "n9")
            .map(|machine| machine.name.clone())
            .collect::<Vec<_>>()
    };
    let mut status = blocked(vec![
        machine(1, State::Starting, false, 601),
        machine(2, State::Checking, false, 601),
        machine(3, State::Starting, false, 600),
        machine(4, State::Checking, true, 9000),
        machine(5, State::Draining, false, 9000),
        machine(6, State::Restarting, false, 9000),
        machine(7, State::Healthy, false, 9000),
        machine(9, State::Staged, true, 0),
        RolloutMachine { skipped: true, ..machine(8, State::Starting, false, 9000) },
    ]);
    assert_eq!(hung(&status), ["n1", "n2"]);
    let paused = Rollout { action: Action::Hold, ..status.rollout.clone() };
    assert_eq!(hung(&RolloutStatus { rollout: paused, ..status.clone() }), [""; 0]);
    status.machines[3].online = false;
    assert_eq!(hung(&status), [""; 0], "this computer may be cut off");
}

#[test]
fn a_machine_that_hangs_is_reset_once() {
    let operator = Operator::with_fabric("");
    let (key, _) = mock::key(&operator, mock::Tls::Usual);
    // n1 hangs, a person has switched n2 off, and another machine calls itself n3.
    let mocks = Arc::new([true, false, true].map(|is_on| Mock::start(Vendor::Plain, &key, is_on)));
    let macs = "node.n1.mac = '52:54:00:00:00:01'\nnode.n2.mac = '52:54:00:00:00:02'\n";
    configure(&operator, mocks.iter().map(|mock| mock.port), macs);
    store(&operator, "all", PASSWORD);

    let home = Home::at(Some(&operator.path("home"))).unwrap();
    let fabric = json!({ "trust_root": home.trust_root().unwrap(), "store": home.store_path() });
    operator.write("state/empty", "");
    let node = UnixListener::bind(operator.path("state/control.sock")).unwrap();
    let seen = Arc::clone(&mocks);
    std::thread::spawn(move || {
        let mut was_reset = false;
        for mut client in node.incoming().flatten() {
            let mut request = String::new();
            let _ = BufReader::new(&client).read_line(&mut request);
            let answer = if request.contains("rollouts") {
                // After the reset, the first command sees n1 roll back. To later ones it seems to hang again.
                was_reset |= !seen[0].state().did.is_empty();
                let is_back = was_reset && !home.path().join("again").exists();
                let first =
                    machine(1, if is_back { State::Returned } else { State::Starting }, is_back, 9000);
                let others = [2, 3].map(|number| machine(number, State::Starting, false, 9000));
                json!([blocked([vec![first, machine(4, State::Staged, true, 0)], others.into()].concat())])
            } else if request.contains("changes") {
                json!(json!(fleet::feed::Feed::new(1).changes(None)).to_string())
            } else {
                fabric.clone()
            };
            let _ = writeln!(client, "{}", json!({ "Ok": answer }));
        }
    });
    let follow = |more: &str| {
        let output = operator.run(&format!("rollout status --follow {more}"));
        assert_eq!(output.status.code(), Some(2), "{output:?}");
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    follow("");
    assert_eq!(mocks[0].state().requests, 0);
    insta::assert_snapshot!("first_reset", follow("--reset-hung"));
    operator.write("home/again", "");
    insta::assert_snapshot!("second_reset", follow("--reset-hung"));
    assert_eq!(mocks.each_ref().map(|mock| mock.state().did.join(" ")), ["off on", "", ""]);
}
