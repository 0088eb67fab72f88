//! The simulated cold start.

use testkit::operator::Operator;
use testkit::parts::{has, refused};

#[test]
fn the_simulator_compares_a_cold_start_with_a_central_server() {
    let operator = Operator::temporary();
    let sim = |more: &str| format!("lab sim --nodes 20 --size 2 --rate 50mbit {more}");
    let figures = operator.done_json(&sim("--cold-start --firmware-time 7")).unwrap();
    assert!(figures["simulated"] == true && figures["complete"] == 20, "{figures}");
    let last = |side: &str| figures[side]["last"].as_f64().unwrap();
    assert!(7.0 < last("fabric") && last("fabric") < last("central"), "{figures}");
    assert!(figures["neighbours"] == "dialled" && figures["swarm"]["fewest_peers"] == 20, "{figures}");

    let figures = operator.done_json(&sim("--cold-start --degree 4")).unwrap();
    assert!(figures["neighbours"] == "random" && figures["complete"] == 20, "{figures}");
    let text = operator.printed(&sim("--cold-start --degree 4 --boot-size 1")).unwrap();
    has(&text, &["neighbours are random", "20 of 20"]);
    assert!(refused(&operator.run(&sim("--cold-start --racks 2"))).contains("--racks"));
    assert!(refused(&operator.run(&sim("--kernel-time 3"))).contains("--cold-start"));
}

#[test]
fn simulated_nodes_that_know_their_rack_import_about_one_copy() {
    let imports = |more: &str| {
        let words = format!("lab sim --nodes 39 --size 4 --degree 8 --racks 4 --oversubscription 10{more}");
        Operator::temporary().done_json(&words).unwrap()["imports"][1].as_f64().unwrap()
    };
    let known = imports("");
    let blind = imports(" --rack-blind");
    assert!(known < 1.5 && blind > 2.0, "{known} and {blind} copies");
}
