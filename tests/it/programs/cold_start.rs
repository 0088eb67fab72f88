//! What a machine downloads first.

use model::node_options::NodeConfig;
use operator::home::Home;
use serde_json::Value;
use testkit::first_stage::carry_voucher;
use testkit::link::{Link, Node, POOL};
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
    carry_voucher(home.path(), &state, &config.mac)?;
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
