//! Validates and interprets a configuration. Reports all errors at once.
//!
//! A *layer* is the settings of one section, such as `[all]`. A `place` is the path of a section or a field, such as
//! `group.gpu`, and `at` is a byte range in the TOML files. Error messages use both.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::mem::take;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use fabric::trust::ConfigurationFiles;
use model::line_end::appendable;
use pxe::dhcp::config::{LeaseTimes, Overrides, Settings};
use pxe::dhcp::packet::OptionCode;
use pxe::dhcp::{Authority, ClientKey, Subnet};
use toml::Spanned;

use super::file::{BootLayer, Named, OneOrMany, Options, Subnet as WrittenSubnet, Written, field};
use super::layer::{Entry, File, Layered, SystemLayer};
use super::nodes::Nodes;
use super::text::{Mistake, Texts};
use super::words::{FilePath, domain, group_name, kernel_args, network, rack, range};
use super::{
    Configuration, MachineList, Problem, bmc, devices, families, hints, hosts, members, options, rules,
};

const MISSING_FILE: &str =
    "put it, or a link to it, into the directory of the configuration, and write its relative path";
const MISSING_SECRET: &str = "name a command that prints it, as in --secret-command 'pass show cluster/{name}'. Or put it \
                              into the directory of the configuration, and keep it out of git";

/// Valid lease times in seconds.
const LEASES: std::ops::RangeInclusive<u32> = 30..=7 * 24 * 3600;

/// Files that are only edited line by line, each with the field to use instead.
const SHARED_FILES: [(&str, &str); 5] = [
    ("/etc/passwd", "users"),
    ("/etc/shadow", "users"),
    ("/etc/group", "groups"),
    ("/etc/gshadow", "groups"),
    ("/etc/fstab", "mounts"),
];
/// The DHCP option with time servers (RFC 2132 section 8.3).
const NTP_SERVERS: u8 = 42;

/// Checks one configuration.
pub(super) struct Checker<'a> {
    texts: &'a Texts<'a>,
    files: &'a ConfigurationFiles,
    problems: Vec<Problem>,
}

/// The checked settings of all machines, of a group, or of a node.
#[derive(Debug, Clone, Default)]
pub(super) struct Layer {
    pub(super) dhcp: Overrides,
    pub(super) boot_lease: Option<u32>,
    pub(super) lease: Option<u32>,
    pub(super) rack: Option<String>,
    pub(super) image: Option<String>,
    /// The kernel arguments of each layer, as they are written.
    kernel_args: Vec<String>,
    pub(super) bmc: bmc::Fields,
    /// `None` if it has no system settings.
    pub(crate) system: Option<Arc<SystemLayer>>,
}

impl Layer {
    /// Overrides these values with those of `above`, and appends its kernel arguments. Ignores `system`.
    pub(super) fn override_with(&mut self, above: &Self) {
        self.dhcp.loaders.extend(&above.dhcp.loaders);
        self.dhcp.options.extend(above.dhcp.options.clone());
        self.boot_lease.override_with(&above.boot_lease);
        self.lease.override_with(&above.lease);
        self.rack.override_with(&above.rack);
        self.image.override_with(&above.image);
        self.bmc.override_with(&above.bmc);
        self.kernel_args.extend_from_slice(&above.kernel_args);
    }

    /// Returns the arguments for the kernel command line, including `bootfabric.rack`. Each layer's arguments end before
    /// `--` or an unclosed quote, which would hide those of later layers from the kernel.
    pub(super) fn kernel_cmdline(&self) -> String {
        self.joined(appendable)
    }

    /// Returns the length of all kernel arguments, including those that `kernel_cmdline` cuts off. `MAX_KERNEL_ARGS` limits it.
    pub(super) fn written_length(&self) -> usize {
        self.joined(str::to_owned).len()
    }

    fn joined(&self, of_layer: impl Fn(&str) -> String) -> String {
        let rack = self.rack.as_ref().map(|rack| format!("bootfabric.rack={rack}"));
        let args = self.kernel_args.iter().map(|args| of_layer(args)).filter(|args| !args.is_empty());
        args.chain(rack).collect::<Vec<_>>().join(" ")
    }

    pub(super) fn times(&self, usual: LeaseTimes) -> LeaseTimes {
        let seconds = |own: Option<u32>, usual| own.map_or(usual, |own| Duration::from_secs(own.into()));
        LeaseTimes {
            boot: seconds(self.boot_lease, usual.boot),
            plain: seconds(self.lease, usual.plain),
            ..usual
        }
    }
}

impl<'a> Checker<'a> {
    pub(super) fn new(files: &'a ConfigurationFiles, texts: &'a Texts<'a>) -> Self {
        Self { texts, files, problems: Vec::new() }
    }

    /// Applies the configuration to the defaults in `base`. Leaves out invalid fields and returns their problems.
    pub(super) fn check(
        mut self,
        mut written: Written,
        mistakes: Vec<Mistake>,
        mut base: Configuration,
    ) -> (Configuration, Vec<Problem>) {
        for mistake in mistakes {
            let why = hints::explain(self.texts, &mistake);
            self.problem(mistake.at, mistake.field, why);
        }
        let mut malformed = take(&mut self.problems);
        // The parser goes on after a syntax error, so one problem may be reported twice. Keep the report that names the field.
        let with_field = malformed.iter().filter(|problem| !problem.field.is_empty());
        let with_field: BTreeSet<Problem> =
            with_field.map(|problem| Problem { field: String::new(), ..problem.clone() }).collect();
        malformed.retain(|problem| !with_field.contains(problem));
        let source = take(&mut written.fingerprint).finish(&base);
        let (all, groups) = self.common(&mut written, &mut base);
        let mut devices =
            Nodes::new(&mut self, &groups, &all).read(written.nodes, written.listings, &mut base);
        devices.extend(devices::read(&mut self, written.devices));
        devices::add(&mut self, devices, &mut base);
        base.list_mut().outside = hosts::check(&mut self, written.hosts, &base);
        bmc::use_main_addresses(&mut base);
        base.list_mut().source = source;
        let checked = base;
        // Malformed fields were left out and now seem to be missing, so drop further problems of them and of their parents.
        let paths = malformed.iter().flat_map(|Problem { field, .. }| {
            field.match_indices('.').filter_map(|(at, _)| field.get(..at)).chain([field.as_str()])
        });
        let incomplete: HashSet<&str> = paths.collect();
        self.problems.retain(|problem| !incomplete.contains(problem.field.as_str()));
        malformed.append(&mut self.problems);
        self.problems = malformed;
        self.problems.sort_by(|a, b| (&a.file, a.line).cmp(&(&b.file, b.line)));
        // The DHCP service has checks of its own. Run them with a placeholder for the server's IP and MAC address.
        if self.problems.is_empty()
            && let Err(error) =
                Settings::new(checked.dhcp(checked.link().network.hosts().0, ClientKey::ethernet([0; 6])))
        {
            self.problem(0..0, "the whole configuration".into(), error.to_string());
        }
        (checked, self.problems)
    }

    /// Does what [`Self::check`] does, but takes machines and devices from the `known` list. `written` comes from the other
    /// TOML files: those that have more than `[node]` and `[device]` sections.
    ///
    /// Returns `None` if the list depends on something that has changed, or if there is a problem.
    pub(super) fn check_around(
        mut self,
        mut written: Written,
        known: &Arc<MachineList>,
        mut base: Configuration,
    ) -> Option<Configuration> {
        let has_same_source = known.source.has_rest(&take(&mut written.fingerprint).finish(&base));
        self.common(&mut written, &mut base);
        let agree =
            |[first, second]: &[String; 2]| members::disagreement(&written.listings, first, second).is_none();
        let layers =
            known.sections.iter().filter(|section| section.fields.is_some()).map(|section| &section.layer);
        let mut named = layers.flat_map(|layer| layer.templates().chain(layer.copied_files()));
        let is_valid = self.problems.is_empty()
            && known.overlapping.iter().all(agree)
            && named.all(|name| self.files.contains_key(name));
        (has_same_source && is_valid).then(|| Configuration { list: Arc::clone(known), ..base })
    }

    pub(super) fn problem(&mut self, at: Range<usize>, field: String, why: String) {
        self.problems.push(Problem::new(self.texts, &at, field, why));
    }

    /// Returns the value of `result`, or records its error as a problem of `field`.
    pub(super) fn take<T>(&mut self, at: Range<usize>, field: &str, result: Result<T, String>) -> Option<T> {
        result.map_err(|why| self.problem(at, field.to_owned(), why)).ok()
    }

    /// Applies everything except the list of machines to `base`. Returns the layer of `[all]`, and the layer of each group.
    fn common(
        &mut self,
        written: &mut Written,
        base: &mut Configuration,
    ) -> (Layer, BTreeMap<String, Layer>) {
        base.strangers = written.strangers.map(|written| written.0);
        base.admit = written.admit.take().map(Spanned::into_inner);
        if let Some(port) = written.http_port.take()
            && let Some(port) = self.take(port.span(), "http-port", base.ports.check_http(*port.get_ref()))
        {
            base.ports.http = port;
            base.names_http_port = true;
        }
        let all = self.layer("all", take(&mut written.all));
        base.times = all.times(base.times);
        base.loaders.extend(&all.dhcp.loaders);
        self.subnets(take(&mut written.subnets), base);
        families::check_ipv4(self, written.ipv4.take(), base);
        for subnet in std::iter::once(&mut base.link).chain(&mut base.relayed) {
            for (code, value) in &all.dhcp.options {
                if !has_field(subnet, (*code).into()) {
                    subnet.options.entry(*code).or_insert_with(|| value.clone());
                }
            }
        }
        base.kernel_args = all.kernel_cmdline();
        base.image.clone_from(&all.image);
        base.system.clone_from(&all.system);
        for (name, system) in take(&mut written.systems) {
            if name.get_ref().contains(char::is_uppercase) {
                let lower = field("os", &name.get_ref().to_lowercase());
                let why = format!("distribution names must be lowercase: write [{lower}]");
                self.problem(name.span(), field("os", name.get_ref()), why);
            }
            if let Some((interface, _)) = system.network.iter().next() {
                let why = "the network is configured before the distribution is known: move this to [all], a group or a node";
                let place = field(&field("os", name.get_ref()), "network");
                self.problem(name.span(), field(&place, interface), why.into());
            }
            for rule in system.rollout_fields() {
                let why = "a rollout does not know the distributions of machines: move this to [all], a group or a node";
                self.problem(name.span(), field(&field("os", name.get_ref()), rule), why.into());
            }
            self.system(&field("os", name.get_ref()), &system);
            base.systems.insert(name.into_inner(), system);
        }
        let groups = take(&mut written.groups).into_iter().map(|(name, written)| {
            let place = field("group", name.get_ref());
            self.take(name.span(), &place, group_name(name.get_ref()));
            let layer = self.layer(&place, written);
            (name.into_inner(), layer)
        });
        let groups: BTreeMap<String, Layer> = groups.collect();
        let systems = groups.iter().filter_map(|(name, layer)| Some((name.clone(), layer.system.clone()?)));
        base.groups = systems.collect();
        base.group_images = groups.values().filter_map(|layer| layer.image.clone()).collect();
        base.group_sections = groups.keys().cloned().collect();
        (all, groups)
    }

    pub(super) fn layer(&mut self, place: &str, written: super::file::Layer) -> Layer {
        let super::file::Layer { boot, system } = written;
        self.system(place, &system);
        if let Some(drain) = &system.drain {
            self.take(
                drain.span(),
                &field(place, "drain"),
                rules::check_drain(rules::command(drain.get_ref())),
            );
        }
        let mut layer = self.boot_layer(place, boot);
        // Also announce the time servers by DHCP, for firmware and other systems.
        let ntp = system.ntp.iter().flat_map(|hosts| &hosts.0);
        let servers: Result<Vec<_>, _> = ntp.map(|host| options::address(host)).collect();
        if let Ok(servers) = servers.map_err(drop)
            && !servers.is_empty()
        {
            let addresses = || servers.iter().flat_map(std::net::Ipv4Addr::octets).collect();
            layer.dhcp.options.entry(NTP_SERVERS).or_insert_with(addresses);
        }
        layer.system = (system != SystemLayer::default()).then(|| Arc::new(system));
        layer
    }

    /// Checks the files that a layer names.
    fn system(&mut self, place: &str, system: &SystemLayer) {
        for (path, file) in &system.files {
            let Entry::Is(file) = file else { continue };
            let place = field(&field(place, "files"), path);
            let at = file.contents().next().map_or_default(|(_, at)| at);
            if let Some((_, instead)) = SHARED_FILES.iter().find(|(file, _)| **path == **file) {
                let why = format!("other programs write this file as well: use `{instead}`");
                self.problem(at, place, why);
                continue;
            }
            let above = std::path::Path::new(&**path).ancestors().skip(1).filter_map(std::path::Path::to_str);
            let above = above.map(str::to_owned).filter_map(|path| FilePath::try_from(path).ok());
            if let Some(above) =
                above.into_iter().find(|path| matches!(system.files.get(path), Some(Entry::Is(_))))
            {
                let why = format!("{} is a file, not a directory: remove one of them", above.0);
                self.problem(at, place, why);
                continue;
            }
            if file.contents().count() > 1 {
                let why = "a file can have only one of text, template, source, secret, encrypted and link: remove the others";
                for (kind, at) in file.contents() {
                    self.problem(at, field(&place, kind), why.into());
                }
                continue;
            }
            let File { template, source, secret, encrypted, .. } = file;
            self.named(template, &field(&place, "template"));
            self.named(source, &field(&place, "source"));
            self.named_or(secret, &field(&place, "secret"), MISSING_SECRET);
            self.named_or(encrypted, &field(&place, "encrypted"), MISSING_SECRET);
        }
        for (name, package) in &system.packages {
            let Entry::Is(package) = package else { continue };
            let place = field(&field(place, "packages"), name);
            if package.kinds().count() > 1 {
                for (kind, at) in package.kinds() {
                    self.problem(at, field(&place, kind), "set only one of run, unpack and container".into());
                }
            }
            self.named(&package.run, &field(&place, "run"));
            self.named(&package.unpack, &field(&place, "unpack"));
        }
        self.named(&system.user_data, &field(place, "user-data"));
    }

    /// Reports a file that the field at `place` names, if it does not exist.
    fn named(&mut self, name: &Option<Spanned<String>>, place: &str) {
        self.named_or(name, place, MISSING_FILE);
    }

    /// As [`Self::named`], with another `remedy`.
    fn named_or(&mut self, name: &Option<Spanned<String>>, place: &str, remedy: &str) {
        if let Some(name) = name.as_ref().filter(|name| !self.files.contains_key(name.get_ref())) {
            let why = format!("there is no file `{}` in the configuration: {remedy}", name.get_ref());
            self.problem(name.span(), place.to_owned(), why);
        }
    }

    pub(super) fn boot_layer(&mut self, place: &str, boot: BootLayer) -> Layer {
        let mut layer = Layer {
            dhcp: Overrides { options: self.options(place, boot.options), ..Overrides::default() },
            ..Layer::default()
        };
        layer.bmc = bmc::Fields::check(self, place, boot.bmc, None);
        for (class, loader) in boot.loaders {
            let field = field(&field(place, "loaders"), class.get_ref());
            let read = class.get_ref().parse().map_err(|error: pxe::dhcp::class::BadClass| error.to_string());
            let class = self.take(class.span(), &field, read);
            let read =
                loader.get_ref().parse().map_err(|error: pxe::dhcp::loader::BadLoader| error.to_string());
            let loader = self.take(loader.span(), &field, read);
            if let (Some(class), Some(loader)) = (class, loader) {
                layer.dhcp.loaders.set(class, loader);
            }
        }
        let mut lease = |written: Option<Spanned<u32>>, name: &str| {
            let written = written?;
            let (least, most) = LEASES.into_inner();
            let right = Some(*written.get_ref()).filter(|lease| (least..=most).contains(lease));
            self.take(
                written.span(),
                &format!("{place}.{name}"),
                right.ok_or(format!("must be {least} to {most} seconds")),
            )
        };
        layer.boot_lease = lease(boot.boot_lease, "boot-lease");
        layer.lease = lease(boot.lease, "lease");
        if let Some(name) = boot.rack {
            layer.rack = self.take(name.span(), &format!("{place}.rack"), rack(name.get_ref()));
        }
        // Images come and go, so the name is checked only when an operator sets the configuration.
        layer.image = boot.image.map(Spanned::into_inner);
        if let Some(args) = boot.kernel_args {
            let read = kernel_args(args.get_ref());
            layer.kernel_args.extend(self.take(args.span(), &format!("{place}.kernel-args"), read));
        }
        layer
    }

    fn options(&mut self, place: &str, written: Options) -> BTreeMap<u8, Vec<u8>> {
        let mut all = BTreeMap::new();
        for (name, value) in written {
            let field = format!("{place}.options.{}", name.get_ref());
            let Some(code) = self.take(name.span(), &field, options::code(name.get_ref())) else { continue };
            let Some(bytes) = self.take(value.span(), &field, options::value(code, value.get_ref())) else {
                continue;
            };
            if all.insert(code, bytes).is_some() {
                self.problem(name.span(), field, format!("option {code} is set twice: remove one"));
            }
        }
        all
    }

    /// Parses each string of a field with `read`. Returns `None` if the field is not set, or after recording a problem.
    pub(super) fn list<T>(
        &mut self,
        field: &str,
        written: Option<Spanned<OneOrMany<String>>>,
        read: impl Fn(&str) -> Result<T, String>,
    ) -> Option<Vec<T>> {
        let written = written?;
        let all = written.get_ref().0.iter().map(|text| read(text)).collect();
        self.take(written.span(), field, all)
    }

    fn subnets(&mut self, written: Named<WrittenSubnet>, base: &mut Configuration) {
        let own = base.link.network;
        let networks: Vec<_> = written.iter().filter_map(|(name, _)| network(name.get_ref()).ok()).collect();
        // A section that contains the fabric's own subnet widens it.
        let around = networks
            .iter()
            .filter(|network| network.contains(own.address()) && network.prefix() <= own.prefix());
        base.link.network = around.copied().max_by_key(|network| network.prefix()).unwrap_or(own);
        for (name, subnet) in written {
            let place = field("subnet", name.get_ref());
            let Some(network) = self.take(name.span(), &place, network(name.get_ref())) else { continue };
            let overlaps = |known: &Subnet| {
                known.network != network
                    && (known.network.contains(network.address())
                        || network.contains(known.network.address()))
            };
            if let Some(other) =
                std::iter::once(&base.link).chain(&base.relayed).find(|known| overlaps(known))
            {
                let address = other.network.address();
                let prefix = other.network.prefix();
                let mut why =
                    format!("it overlaps with {address}/{prefix}: each address belongs to one subnet");
                if !networks.contains(&other.network) {
                    why.push_str(
                        ". That is the fabric's own subnet, which `bootfabric config set --subnet` replaces",
                    );
                }
                self.problem(name.span(), place, why);
                continue;
            }
            let ipv6 = subnet.ipv6.as_ref().and_then(|text| {
                self.take(
                    text.span(),
                    &format!("{place}.ipv6"),
                    families::prefix(text.get_ref(), base.subnets()),
                )
            });
            if base.link.network == network {
                base.names_own_pool = subnet.pools.is_some();
                base.link = self.subnet(&place, name.span(), subnet, Subnet { ipv6, ..base.link.clone() });
            } else {
                let bare = Subnet { ranges: Vec::new(), ipv6, ..Subnet::whole(network) };
                let read = self.subnet(&place, name.span(), subnet, bare);
                base.relayed_from.entry(network.address()).or_insert(base.relayed.len());
                base.relayed.push(read);
            }
        }
    }

    /// Applies a written subnet to the defaults in `subnet`.
    fn subnet(
        &mut self,
        place: &str,
        at: Range<usize>,
        written: WrittenSubnet,
        mut subnet: Subnet,
    ) -> Subnet {
        let network = subnet.network;
        let field = |name: &str| format!("{place}.{name}");
        let span = written.pools.as_ref().map_or(at, Spanned::span);
        if let Some(ranges) = self.list(&field("pools"), written.pools, |text| range(text, network)) {
            subnet.ranges = ranges;
        }
        subnet.authority = written.dhcp.unwrap_or_default();
        if subnet.ranges.is_empty() {
            let mut why = "the subnet has no address pool: set pools = [\"FIRST-LAST\"]".to_owned();
            if subnet.authority == Authority::Site {
                why.push_str(". Name that of the site's server; nodes use it only after a takeover");
            }
            self.problem(span, field("pools"), why);
        }
        let address = options::address;
        subnet.routers = self.list(&field("routers"), written.routers, address).unwrap_or_default();
        subnet.name_servers =
            self.list(&field("dns"), written.dns, families::ipv4_name_server).unwrap_or_default();
        subnet.ipv6_name_servers =
            self.list(&field("dns6"), written.dns6, families::ipv6_name_server).unwrap_or_default();
        subnet.relays = self.list(&field("relays"), written.relays, address).unwrap_or_default();
        subnet.domain = written.domain.and_then(|name| {
            let read = domain(name.get_ref());
            self.take(name.span(), &field("domain"), read)
        });
        subnet.options = self.options(place, written.options);
        for code in [OptionCode::Router, OptionCode::DomainNameServer, OptionCode::DomainName] {
            if has_field(&subnet, code) {
                subnet.options.remove(&code.into());
            }
        }
        subnet
    }
}

/// Whether a subnet sets this option by a field of its own.
fn has_field(subnet: &Subnet, option: OptionCode) -> bool {
    match option {
        OptionCode::Router => !subnet.routers.is_empty(),
        OptionCode::DomainNameServer => !subnet.name_servers.is_empty(),
        OptionCode::DomainName => subnet.domain.is_some(),
        _ => false,
    }
}
