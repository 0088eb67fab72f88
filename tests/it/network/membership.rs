//! Real nodes know who runs. `fabric::swarm::sim` has the bounds on times and traffic.

mod arm64;
mod foreign;
mod members;

use std::fs;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use members::Members;
use netlab::Process;
use testkit::{TIMEOUT, eventually, this_program};

#[test]
fn forty_nodes_learn_of_deaths_while_others_keep_booting() -> anyhow::Result<()> {
    let Some(cluster) = Members::new("deaths", 40)? else { return Ok(()) };
    let mut cluster = cluster.without_multicast()?;
    (2..=37).try_for_each(|number| cluster.boot(number, this_program()))?;
    cluster.agree(|_| true)?;
    cluster.power_off(2..=5)?;
    // They join before the others have noticed, and one of them has the address of a dead one.
    [38, 39, 40, 5].into_iter().try_for_each(|number| cluster.boot(number, this_program()))?;
    cluster.running.remove(&6).context("no such node")?.terminate()?;
    cluster.agree(|_| true)?;
    cluster.boot(2, this_program())?;
    cluster.agree(|_| true)?;
    Ok(())
}

#[test]
fn a_machine_that_has_first_peers_does_not_ask_all_nodes_by_mdns() -> anyhow::Result<()> {
    let Some(mut cluster) = Members::new("mdns", 12)? else { return Ok(()) };
    let capture = cluster.link.switch.capture("mdns", "udp port 5353")?;
    for number in 2..=12 {
        cluster.boot(number, this_program())?;
        cluster.agree(|_| true)?;
    }
    let packets = capture.stop()?.captured;
    // Each of the first three nodes becomes a beacon, and so does a newcomer with a low id.
    ensure!(packets <= 60, "{packets} packets of mDNS");
    Ok(())
}

#[test]
fn a_node_stops_its_mdns_when_it_has_peers_although_nobody_has_answered() -> anyhow::Result<()> {
    let Some(cluster) = Members::new("leak", 2)? else { return Ok(()) };
    let mut cluster = cluster.without_multicast()?;
    let first = cluster.hosts[&1].clone();
    // The inodes of its UDP sockets at port 5353.
    let sockets = || {
        let table = first.run_in(|| fs::read_to_string("/proc/thread-self/net/udp")).ok()?.ok()?;
        let of_mdns = table.lines().filter(|line| line.contains(":14E9 "));
        of_mdns.map(|line| line.split_whitespace().nth(9).map(str::to_owned)).collect::<Option<Vec<_>>>()
    };
    let eager = eventually("mDNS to start", TIMEOUT, || sockets()?.pop())?;
    cluster.boot(2, this_program())?;
    eventually("only the mDNS of a beacon", TIMEOUT, || {
        sockets().filter(|all| all.len() == 1 && !all.contains(&eager))
    })?;
    Ok(())
}

/// Returns how often the threads of a process and of its children have been scheduled.
fn wake_ups(pid: u32) -> u64 {
    let count = |task: fs::DirEntry| {
        let read = |name| fs::read_to_string(task.path().join(name)).unwrap_or_default();
        let switches = |line: &str| line.split_once("ctxt_switches:")?.1.trim().parse::<u64>().ok();
        let children =
            read("children").split(' ').filter_map(|pid| pid.parse().ok()).map(wake_ups).sum::<u64>();
        read("status").lines().filter_map(switches).sum::<u64>() + children
    };
    fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten().map(count).sum()
}

/// Returns the CPU seconds that the running nodes have used so far.
fn cpu_seconds(cluster: &Members) -> anyhow::Result<f64> {
    let mut ticks = 0;
    for process in cluster.running.values() {
        ticks += cpu_ticks(process.pid())?;
    }
    // The kernel reports hundredths of a second on all architectures that we support.
    Ok(ticks as f64 / 100.0)
}

/// Returns the user and system time of a process and of its running children.
fn cpu_ticks(pid: u32) -> anyhow::Result<u64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let (_, after_name) = stat.rsplit_once(") ").context("no name in `stat`")?;
    let mut ticks = 0;
    for field in after_name.split(' ').skip(11).take(2) {
        ticks += field.parse::<u64>()?;
    }
    for child in fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"))?.split_whitespace() {
        ticks += cpu_ticks(child.parse()?)?;
    }
    Ok(ticks)
}

/// Prints what the median node costs at rest.
fn measure_rest(cluster: &Members) -> anyhow::Result<()> {
    const WINDOW: Duration = Duration::from_secs(120);
    let counts = |(number, process): (&u8, &Process)| {
        let cable = cluster.hosts[number].port().counters()?;
        anyhow::Ok([cable.from_node.bytes, cable.to_node.bytes, wake_ups(process.pid())])
    };
    sleep(Duration::from_secs(60));
    let start = Instant::now();
    let before = cluster.running.iter().map(counts).collect::<anyhow::Result<Vec<_>>>()?;
    sleep(WINDOW);
    // Reading the counts of all nodes takes seconds, which lie between the two readings of each.
    let seconds = start.elapsed().as_secs_f64();
    let after = cluster.running.iter().map(counts).collect::<anyhow::Result<Vec<_>>>()?;
    for (index, what) in ["bytes sent", "bytes received", "wake-ups"].into_iter().enumerate() {
        let mut all: Vec<_> =
            before.iter().zip(&after).map(|(old, new)| new[index].saturating_sub(old[index])).collect();
        all.sort_unstable();
        println!("at rest: {:.1} {what} a second", all[all.len() / 2] as f64 / seconds);
    }
    let mut most = 0;
    for process in cluster.running.values() {
        let status = std::fs::read_to_string(format!("/proc/{}/status", process.pid()))?;
        let (_, rest) = status.split_once("RssAnon:").context("the kernel reports no RssAnon")?;
        most = most.max(rest.split_whitespace().next().unwrap_or_default().parse::<u64>()? << 10);
    }
    println!("at rest: the largest node has allocated {:.1} MB", most as f64 / 1e6);
    Ok(())
}

/// Boots one more machine, and prints how soon it knows all, and how many packets went to all meanwhile.
fn measure_newcomer(cluster: &mut Members, number: u8) -> anyhow::Result<()> {
    cluster.cable(number)?;
    let filter = format!("ether multicast and (ether src {} or not arp)", cluster.hosts[&number].mac());
    let capture = cluster.link.switch.capture("to-all", &filter)?;
    let start = Instant::now();
    cluster.boot(number, this_program())?;
    let knows_all = || (cluster.online(number).ok()?.len() + 1 == cluster.running.len()).then_some(());
    eventually("the newcomer to know all", TIMEOUT, knows_all)?;
    println!("newcomer: {:.1?}", start.elapsed());
    sleep(Duration::from_secs(20));
    println!("newcomer: {} broadcast and multicast packets", capture.stop()?.captured);
    Ok(())
}

/// Prints the figures of `docs/internals/benchmarks.md`.
#[test]
#[ignore = "bench: how soon 200 nodes agree; takes 25 minutes"]
fn soak_two_hundred_nodes_agree_after_deaths_a_split_and_a_power_cycle() -> anyhow::Result<()> {
    let Some(cluster) = Members::new("members", 200)? else { return Ok(()) };
    let mut cluster = cluster.without_multicast()?;
    let report = |step: &str, start: Instant, end: Instant| println!("{step}: {:.1?}", end - start);

    let start = Instant::now();
    (2..=200).try_for_each(|number| cluster.boot(number, this_program()))?;
    report("cold start", start, cluster.agree(|_| true)?);
    report("asking all nodes once", Instant::now(), cluster.agree(|_| true)?);
    measure_rest(&cluster)?;
    measure_newcomer(&mut cluster, 201)?;

    let start = Instant::now();
    cluster.running.remove(&201).context("no such node")?.terminate()?;
    report("shutdown", start, cluster.agree(|_| true)?);

    let start = Instant::now();
    cluster.power_off((10..=200).step_by(10))?;
    report("power loss", start, cluster.agree(|_| true)?);

    let is_away = |number: u8| number > 100;
    let away: Vec<_> =
        cluster.hosts.iter().filter(|(number, _)| is_away(**number)).map(|(_, host)| host.port()).collect();
    let start = Instant::now();
    cluster.link.switch.split(&away)?;
    cluster.agree(is_away)?;
    report("split", start, cluster.agree(|number| !is_away(number))?);
    sleep(Duration::from_secs(300).saturating_sub(start.elapsed()));
    let before = cpu_seconds(&cluster)?;
    let start = Instant::now();
    cluster.link.switch.heal()?;
    report("heal", start, cluster.agree(|_| true)?);
    println!("heal: {:.1} CPU seconds of the nodes", cpu_seconds(&cluster)? - before);

    let machines: Vec<u8> = cluster.running.keys().copied().skip(1).collect();
    cluster.power_off(machines.iter().copied())?;
    let start = Instant::now();
    machines.iter().skip(10).try_for_each(|number| cluster.boot(*number, this_program()))?;
    report("power cycle", start, cluster.agree(|_| true)?);
    Ok(())
}
