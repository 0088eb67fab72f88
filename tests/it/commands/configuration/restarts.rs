//! The effect of a change names the restarts. `network::configuration::restarts` compares them with those of machines.

use insta::assert_snapshot;
use serde_json::json;
use testkit::operator::Operator;

#[test]
fn the_effect_says_when_a_whole_group_restarts_a_unit_at_once() {
    let operator = Operator::with_fabric("");
    let machine = |name, number, group| {
        format!("node.{name} = {{mac = '02:00:00:00:09:0{number}', group = '{group}'}}\n")
    };
    let machines = [machine("s1", 1, "storage"), machine("s2", 2, "storage"), machine("login", 3, "login")];
    operator.write("cluster/machines.toml", machines.concat() + "[group.storage]\n[group.login]\n");
    let write = |layer: &str, text: &str| {
        let file = format!("{layer}.files.'/etc/ceph.conf' = {{text = '{text}', restart = 'ceph.target'}}");
        operator.write("cluster/ceph.toml", file);
    };
    write("group.storage", "first");
    operator.done("config set --yes cluster").unwrap();
    let mut shown = String::new();
    for layer in ["group.storage", "all"] {
        write(layer, "second");
        shown += &operator.transcript("config diff cluster");
        shown += &operator.transcript("config set cluster");
    }
    assert_snapshot!(shown);
    write("node.s1", "first");
    // A new unit starts, which is no restart.
    operator.write("cluster/unit.toml", "all.units.new.text = '[Service]'");
    let json = operator.done_json("config diff cluster").unwrap();
    let expected = json!([{ "unit": "ceph.target", "machines": ["s2"], "unlisted": false, "groups": [] }]);
    assert_eq!(json["effects"]["restarts"], expected);
}
