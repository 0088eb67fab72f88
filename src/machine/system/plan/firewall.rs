//! Finds a firewall that would block the node, and plans the files that open its ports (`agent.open-ports`).
//!
//! A packet must pass every chain on its way, so a table of our own could open nothing. Each firewall gets the rules in its
//! own form, and loads them with the others: firewalld.policy(5), ufw-framework(8), nft(8).

use linux::root_dir::Node;

use super::{Planner, Wanted};

/// A policy holds for all zones.
const POLICY: &str = "/etc/firewalld/policies/bootfabric.xml";
/// The `ufw` command never rewrites this file.
const UFW_RULES: &str = "/etc/ufw/before.rules";
const NFT_SCRIPT: &str = "/etc/nftables.bootfabric.sh";
const NFT_DROP_IN: &str = "/etc/systemd/system/nftables.service.d/bootfabric.conf";
/// The files, each with the unit that reads it.
pub(in crate::system) const READERS: [(&str, &str); 3] =
    [(POLICY, FIREWALLD), (UFW_RULES, UFW), (NFT_SCRIPT, NFTABLES)];

const FIREWALLD: &str = "firewalld.service";
const UFW: &str = "ufw.service";
const NFTABLES: &str = "nftables.service";
/// Where distributions keep the rules of nftables.
const NFT_RULES: [&str; 2] = ["/etc/nftables.conf", "/etc/sysconfig/nftables.conf"];
/// The targets that distributions start their firewalls with.
const TARGETS: [&str; 3] = ["sysinit", "basic", "multi-user"];

/// The port of a time server (RFC 5905).
const NTP: u16 = 123;

/// The ports to open, by protocol.
type Ports = [(&'static str, Vec<u16>); 2];

impl Planner<'_> {
    /// Plans the rules for each firewall of the image. They come after `files`, which may replace the rules of ufw.
    pub(super) fn firewall(&mut self) {
        if !self.system.opens_ports {
            self.plan.firewall = self.blocking_firewall();
            return;
        }
        let mut ports = self.system.ports.all();
        for (protocol, ports) in &mut ports {
            if *protocol == "tcp" {
                ports.extend(self.system.http_ports.iter().filter(|port| **port != self.system.ports.http));
            } else if self.serves_time() {
                ports.push(NTP);
            }
        }
        if self.has_program("firewalld") {
            self.want(POLICY, Wanted::text(policy(&ports)));
        }
        if let Some(rules) = self.content(UFW_RULES) {
            self.ufw(&rules, &ports);
        }
        if self.has_program("nft") {
            self.want(NFT_SCRIPT, Wanted::text(script(&ports)));
            let run = format!("/bin/sh {NFT_SCRIPT}");
            self.want(
                NFT_DROP_IN,
                Wanted::text(format!("[Service]\nExecStartPost={run}\nExecReload={run}\n")),
            );
        }
    }

    fn ufw(&mut self, rules: &str, ports: &Ports) {
        let Some(text) = with_ufw_rules(rules, ports) else {
            return self
                .problem(format!("agent.open-ports: {UFW_RULES} has no table `*filter`: restore the file"));
        };
        self.replace_text(UFW_RULES, text);
    }

    /// Returns the name of a firewall that starts with the machine, and whose rules do not mention the swarm's port.
    fn blocking_firewall(&self) -> Option<&'static str> {
        let texts = |patterns: &[&str]| -> String {
            let files = patterns.iter().flat_map(|pattern| self.matching(pattern));
            let texts: Vec<String> = files.filter_map(|file| self.content(&file)).collect();
            let lines =
                texts.iter().flat_map(|text| text.lines()).map(|line| line.split('#').next().unwrap_or(""));
            lines.map(|line| format!("{line}\n")).collect()
        };
        let words =
            |text: &str, word: &str| text.split(|c: char| !c.is_ascii_alphanumeric()).any(|it| it == word);
        let is_closed = |rules: &str| !words(rules, &self.system.ports.swarm.to_string());
        let has_setting = |file: &str, setting: &str| {
            texts(&[file]).replace('"', "").lines().any(|it| it.trim() == setting)
        };
        if self.starts(FIREWALLD)
            && !has_setting("/etc/firewalld/firewalld.conf", "DefaultZone=trusted")
            && is_closed(&texts(&[
                "/etc/firewalld/zones/*.xml",
                "/etc/firewalld/services/*.xml",
                "/etc/firewalld/policies/*.xml",
            ]))
        {
            return Some("firewalld");
        }
        if self.starts(UFW)
            && has_setting("/etc/ufw/ufw.conf", "ENABLED=yes")
            && !has_setting("/etc/default/ufw", "DEFAULT_INPUT_POLICY=ACCEPT")
            && is_closed(&texts(&["/etc/ufw/*.rules"]))
        {
            return Some("ufw");
        }
        let mut rules = if self.starts(NFTABLES) { texts(&NFT_RULES) } else { return None };
        let included =
            rules.lines().filter_map(|line| line.trim().strip_prefix("include")?.split('"').nth(1));
        let included = texts(&included.collect::<Vec<_>>());
        rules.push_str(&included);
        let filters = words(&rules, "input") && (words(&rules, "drop") || words(&rules, "reject"));
        (filters && is_closed(&rules)).then_some("nftables")
    }

    /// Whether a unit is enabled, once the plan is carried out.
    fn starts(&self, unit: &str) -> bool {
        let node = |path: String| {
            self.plan.nodes.get(&path).map_or_else(|| self.before(&path), |it| it.node.clone())
        };
        let is_linked = |target: &&str| {
            matches!(node(format!("/etc/systemd/system/{target}.target.wants/{unit}")), Node::Link(_))
        };
        TARGETS.iter().any(is_linked)
            && node(format!("/etc/systemd/system/{unit}")) != Node::Link("/dev/null".into())
    }
}

fn list(ports: &[u16]) -> String {
    ports.iter().map(u16::to_string).collect::<Vec<_>>().join(",")
}

fn policy(ports: &Ports) -> String {
    let lines = ports.iter().flat_map(|(protocol, ports)| {
        ports.iter().map(move |port| format!("  <port port=\"{port}\" protocol=\"{protocol}\"/>\n"))
    });
    format!(
        "<?xml version=\"1.0\" encoding=\"utf-8\"?>\n<policy target=\"CONTINUE\">\n  <short>bootfabric</short>\n  \
         <ingress-zone name=\"ANY\"/>\n  <egress-zone name=\"HOST\"/>\n{}</policy>\n",
        lines.collect::<String>()
    )
}

/// Adds the rules at the end of the table `filter`; `None` if there is none.
fn with_ufw_rules(rules: &str, ports: &Ports) -> Option<String> {
    let starts_line = |at: &usize| *at == 0 || rules.get(..*at).is_some_and(|before| before.ends_with('\n'));
    let table = rules.match_indices("*filter").map(|(at, _)| at).find(starts_line)?;
    let (before, after) = rules.split_at(table + rules.get(table..)?.find("\nCOMMIT")?);
    let own = ports.each_ref().map(|(protocol, ports)| {
        format!("\n-A ufw-before-input -p {protocol} -m multiport --dports {} -j ACCEPT", list(ports))
    });
    Some(format!("{before}\n# bootfabric: agent.open-ports{}{after}", own.concat()))
}

fn script(ports: &Ports) -> String {
    let rules = ports.each_ref().map(|(protocol, ports)| {
        format!(
            "            nft \"insert rule $table $chain {protocol} dport {{ {} }} accept comment bootfabric\"\n",
            list(ports)
        )
    });
    format!(
        r#"# bootfabric: agent.open-ports. Accepts the node's ports in each chain that filters incoming IPv4 packets.
set -e
nft list chains | while read -r first second third rest; do
    case "$first $second $third $rest" in
        "table "*) table="$second $third" ;;
        "chain "*) chain=$second ;;
        "type filter hook input "*)
            case $table in "inet firewalld") continue ;; "ip "* | "inet "*) ;; *) continue ;; esac
            if nft "list chain $table $chain" | grep -q 'comment "bootfabric"'; then continue; fi
{}            ;;
    esac
done
"#,
        rules.concat()
    )
}
