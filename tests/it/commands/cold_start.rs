//! What a machine downloads first, and the simulated cold start.

use std::process::Command;

use bootfabric::home::Home;
use bootfabric::node::config::NodeConfig;
use serde_json::Value;

use testkit::link::{Link, Node, POOL};
use testkit::parts::{done, refused};
use testkit::{TIMEOUT, this_program};

/// Runs the agent of a first stage whose boot script names `servers`. Returns its milestones in order.
fn milestones(link: &Link, home: &Home, servers: &[Node]) -> anyhow::Result<Vec<String>> {
    let host = link.host("bare", "10.77.0.9/22")?;
    let address = "10.77.0.9/22".parse()?;
    let state = link.lab.directory().join("bare.state");
    std::fs::create_dir(&state)?;
    let verified = servers[0].host.events().wait_for_name("release-verified", TIMEOUT)?;
    let config = NodeConfig {
        address: Some(address),
        first_peers: servers.iter().map(|node| node.address).collect(),
        release: Some(verified.text("release").unwrap().parse()?),
        store: state.join("store"),
        state: state.clone(),
        configures: false,
        ..NodeConfig::booted("bare", host.interface(), host.mac().to_string(), home.trust_root()?)
    };
    let path = state.join("stage.json");
    config.write(&path)?;
    let agent =
        host.spawn("agent", host.command(this_program()).args(["agent", "--first-stage"]).arg(path))?;
    for event in [r#""event":"blob-complete","role":"root""#, r#""event":"node-started""#] {
        agent.wait_for_log(event, TIMEOUT)?;
    }
    let milestone = |event: Value| match event["event"].as_str()? {
        "blob-complete" if event["role"] == "root" => Some("root".to_owned()),
        name => name.strip_prefix("boot-blobs-").map(str::to_owned),
    };
    let log = std::fs::read_to_string(agent.log_path())?;
    Ok(log.lines().filter_map(|line| milestone(serde_json::from_str(line).ok()?)).collect())
}

#[test]
fn a_machine_fetches_its_root_first_if_enough_nodes_serve_kernels() -> anyhow::Result<()> {
    for (servers, expected) in [(2, &["held", "root"][..]), (3, &["deferred", "root", "held"])] {
        let Some(link) = Link::new("root-first")? else { return Ok(()) };
        let home = link.make_home("lab", POOL)?;
        let servers = link.nodes(&home, servers)?;
        assert_eq!(milestones(&link, &Home::at(Some(&home))?, &servers)?, expected);
    }
    Ok(())
}

#[test]
fn the_simulator_compares_a_cold_start_with_a_central_server() {
    let sim = |more: &str| {
        let mut command = Command::new(this_program());
        command
            .args("lab sim --nodes 20 --size 2 --rate 50mbit".split(' '))
            .args(more.split(' '))
            .output()
            .unwrap()
    };
    let output = sim("--cold-start --firmware-time 7 --json");
    done(&output);
    let figures: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert!(figures["simulated"] == true && figures["complete"] == 20, "{figures}");
    let last = |side: &str| figures[side]["last"].as_f64().unwrap();
    assert!(7.0 < last("fabric") && last("fabric") < last("central"), "{figures}");
    assert!(figures["neighbours"] == "dialled" && figures["swarm"]["fewest_peers"] == 20, "{figures}");

    let figures: Value = serde_json::from_slice(&sim("--cold-start --degree 4 --json").stdout).unwrap();
    assert!(figures["neighbours"] == "random" && figures["complete"] == 20, "{figures}");
    let text = String::from_utf8(sim("--cold-start --degree 4 --boot-size 1").stdout).unwrap();
    assert!(text.contains("neighbours are random") && text.contains("20 of 20"), "{text}");
    assert!(refused(&sim("--cold-start --racks 2")).contains("--racks"));
    assert!(refused(&sim("--kernel-time 3")).contains("--cold-start"));
}

#[test]
fn simulated_nodes_that_know_their_rack_import_about_one_copy() {
    let imports = |more: &str| {
        let arguments =
            format!("lab sim --nodes 39 --size 4 --degree 8 --racks 4 --oversubscription 10 --json{more}");
        let output = Command::new(this_program()).args(arguments.split(' ')).output().unwrap();
        done(&output);
        serde_json::from_slice::<Value>(&output.stdout).unwrap()["imports"][1].as_f64().unwrap()
    };
    let known = imports("");
    let blind = imports(" --rack-blind");
    assert!(known < 1.5 && blind > 2.0, "{known} and {blind} copies");
}
