//! Finds a firewall that would block the node, and plans the files that open its ports (`agent.open-ports`).
//!
//! A packet must pass every chain on its way, so a table of our own could open nothing. Each firewall gets the rules in its
//! own form, and loads them with the others: firewalld.policy(5), ufw-framework(8), nft(8).

use linux::root_dir::Node;

use super::{Planner, Wanted};

/// The rules for firewalld. They are a policy, because a policy applies to all zones.
const POLICY: &str = "/etc/firewalld/policies/bootfabric.xml";
/// The `ufw` command never rewrites these files.
const UFW_RULES: &str = "/etc/ufw/before.rules";
const UFW_IPV6_RULES: &str = "/etc/ufw/before6.rules";
const UFW_DEFAULTS: &str = "/etc/default/ufw";
const NFT_SCRIPT: &str = "/etc/nftables.bootfabric.sh";
const NFT_DROP_IN: &str = "/etc/systemd/system/nftables.service.d/bootfabric.conf";
/// The rule files that this module writes, each with the unit that reads it.
pub(in crate::system) const READERS: [(&str, &str); 4] =
    [(POLICY, FIREWALLD), (UFW_RULES, UFW), (UFW_IPV6_RULES, UFW), (NFT_SCRIPT, NFTABLES)];

const FIREWALLD: &str = "firewalld.service";
const UFW: &str = "ufw.service";
const NFTABLES: &str = "nftables.service";
/// Where distributions keep the rules of nftables.
const NFT_RULES: [&str; 2] = ["/etc/nftables.conf", "/etc/sysconfig/nftables.conf"];
/// The beginnings of the paths at which administrators keep rules, each with the unit that loads them.
const RULES: [(&str, &str); 8] = [
    ("/etc/nftables", NFTABLES),
    ("/etc/sysconfig/nftables.conf", NFTABLES),
    ("/etc/firewalld/", FIREWALLD),
    ("/etc/ufw/", UFW),
    (UFW_DEFAULTS, UFW),
    ("/etc/iptables/", "netfilter-persistent.service"),
    ("/etc/sysconfig/iptables", "iptables.service"),
    ("/etc/sysconfig/ip6tables", "ip6tables.service"),
];
/// The targets that distributions start their firewalls with.
const TARGETS: [&str; 3] = ["sysinit", "basic", "multi-user"];

/// The port of a time server (RFC 5905).
const NTP: u16 = 123;
/// The port of a DHCPv6 server (RFC 8415).
const DHCPV6: u16 = 547;
/// The messages without which IPv6 does not work (RFC 4890 section 4.4.1). Unlike ARP they pass the input chains, and
/// rules that were written for IPv4 drop them. firewalld and ufw accept them by default.
const DISCOVERY: &str =
    "icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert, nd-router-advert, mld-listener-query }";

/// The ports to open, by protocol.
type Ports = [(&'static str, Vec<u16>); 2];

/// Returns the unit of the firewall that has rules at `path`.
#[must_use]
pub fn firewall_of(path: &str) -> Option<&'static str> {
    RULES.iter().find(|(start, _)| path.starts_with(start)).map(|(_, unit)| *unit)
}

/// Whether `unit` loads a firewall.
#[must_use]
pub fn is_firewall(unit: &str) -> bool {
    RULES.iter().any(|(_, known)| *known == unit)
}

impl Planner<'_> {
    /// Plans the rules for each firewall of the image. They come after `files`, which may replace the rules of ufw.
    pub(super) fn firewall(&mut self) {
        if !self.system.opens_ports {
            self.plan.firewall = self.blocking_firewall();
            return;
        }
        let has_ipv6 = self.system.families.prefix().is_some();
        let mut ports = self.system.ports.all();
        for (protocol, ports) in &mut ports {
            if *protocol == "tcp" {
                ports.extend(self.system.http_ports.iter().filter(|port| **port != self.system.ports.http));
            } else {
                ports.extend(has_ipv6.then_some(DHCPV6));
                ports.extend(self.serves_time().then_some(NTP));
            }
        }
        if self.has_program("firewalld") {
            self.want(POLICY, Wanted::text(policy(&ports)));
        }
        self.ufw(UFW_RULES, "ufw-before-input", &ports);
        if has_ipv6 {
            self.ufw(UFW_IPV6_RULES, "ufw6-before-input", &ports);
            if self.starts_ufw()
                && !["IPV6=yes", "IPV6=YES"].iter().any(|setting| self.has_setting(UFW_DEFAULTS, setting))
            {
                self.problem(format!(
                    "agent.open-ports: ufw drops all IPv6 packets: set IPV6=yes in {UFW_DEFAULTS}"
                ));
            }
        }
        if self.has_program("nft") {
            self.want(NFT_SCRIPT, Wanted::text(script(&ports, has_ipv6)));
            let run = format!("/bin/sh {NFT_SCRIPT}");
            self.want(
                NFT_DROP_IN,
                Wanted::text(format!("[Service]\nExecStartPost={run}\nExecReload={run}\n")),
            );
        }
    }

    /// Adds rules for a `chain` to the file at `path`, if the image has that.
    fn ufw(&mut self, path: &str, chain: &str, ports: &Ports) {
        let Some(rules) = self.content(path) else { return };
        let Some(text) = with_ufw_rules(&rules, chain, ports) else {
            return self
                .problem(format!("agent.open-ports: {path} has no table `*filter`: restore the file"));
        };
        self.replace_text(path, text);
    }

    /// Returns the text of all files that match the `patterns`, without comments.
    fn without_comments(&self, patterns: &[&str]) -> String {
        let files = patterns.iter().flat_map(|pattern| self.matching(pattern));
        let texts: Vec<String> = files.filter_map(|file| self.content(&file)).collect();
        let lines =
            texts.iter().flat_map(|text| text.lines()).map(|line| line.split('#').next().unwrap_or(""));
        lines.map(|line| format!("{line}\n")).collect()
    }

    fn has_setting(&self, file: &str, setting: &str) -> bool {
        self.without_comments(&[file]).replace('"', "").lines().any(|line| line.trim() == setting)
    }

    fn starts_ufw(&self) -> bool {
        self.starts(UFW) && self.has_setting("/etc/ufw/ufw.conf", "ENABLED=yes")
    }

    /// Returns the name of a firewall that starts with the machine, and whose rules do not mention the swarm's port.
    fn blocking_firewall(&self) -> Option<&'static str> {
        let texts = |patterns: &[&str]| self.without_comments(patterns);
        let words = |text: &str, word: &str| {
            text.split(|c: char| !c.is_ascii_alphanumeric()).any(|token| token == word)
        };
        let is_closed = |rules: &str| !words(rules, &self.system.ports.swarm.to_string());
        if self.starts(FIREWALLD)
            && !self.has_setting("/etc/firewalld/firewalld.conf", "DefaultZone=trusted")
            && is_closed(&texts(&[
                "/etc/firewalld/zones/*.xml",
                "/etc/firewalld/services/*.xml",
                "/etc/firewalld/policies/*.xml",
            ]))
        {
            return Some("firewalld");
        }
        if self.starts_ufw()
            && !self.has_setting(UFW_DEFAULTS, "DEFAULT_INPUT_POLICY=ACCEPT")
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
            self.plan.nodes.get(&path).map_or_else(|| self.before(&path), |wanted| wanted.node.clone())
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
fn with_ufw_rules(rules: &str, chain: &str, ports: &Ports) -> Option<String> {
    let starts_line = |at: &usize| *at == 0 || rules.get(..*at).is_some_and(|before| before.ends_with('\n'));
    let table = rules.match_indices("*filter").map(|(at, _)| at).find(starts_line)?;
    let (before, after) = rules.split_at(table + rules.get(table..)?.find("\nCOMMIT")?);
    let own = ports.each_ref().map(|(protocol, ports)| {
        format!("\n-A {chain} -p {protocol} -m multiport --dports {} -j ACCEPT", list(ports))
    });
    Some(format!("{before}\n# bootfabric: agent.open-ports{}{after}", own.concat()))
}

fn script(ports: &Ports, has_ipv6: bool) -> String {
    let rules = ports.each_ref().map(|(protocol, ports)| {
        format!(
            "            nft \"insert rule $table $chain {protocol} dport {{ {} }} accept comment bootfabric\"\n",
            list(ports)
        )
    });
    let mut rules = rules.concat();
    if has_ipv6 {
        let insert = format!("nft \"insert rule $table $chain {DISCOVERY} accept comment bootfabric\"");
        rules.push_str(&format!("            case $table in \"ip \"*) ;; *) {insert} ;; esac\n"));
    }
    let families = if has_ipv6 { "IPv4 or IPv6" } else { "IPv4" };
    let tables = if has_ipv6 { r#""ip "* | "ip6 "* | "inet "*"# } else { r#""ip "* | "inet "*"# };
    format!(
        r#"# bootfabric: agent.open-ports. Accepts the node's ports in each chain that filters incoming {families} packets.
set -e
nft list chains | while read -r first second third rest; do
    case "$first $second $third $rest" in
        "table "*) table="$second $third" ;;
        "chain "*) chain=$second ;;
        "type filter hook input "*)
            case $table in "inet firewalld") continue ;; {tables}) ;; *) continue ;; esac
            if nft "list chain $table $chain" | grep -q 'comment "bootfabric"'; then continue; fi
{rules}            ;;
    esac
done
"#
    )
}
