use std::time::Duration;

use fabric::heads::Heads;
use fabric::peering::Peering;
use fabric::store::StoreOptions;
use fabric::swarm::{FabricTag, MemberInfo, Swarm, SwarmConfig};

use super::*;
use crate::subjects::Origin;

#[test]
fn a_node_answers_while_its_subjects_are_updated() {
    let write = Arc::new(Writers::default());
    let directory = tempfile::tempdir().unwrap();
    let store = Store::open(directory.path(), StoreOptions::default()).unwrap();
    let changing = Arc::clone(&write);
    let (done, answers) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        // Until the other thread has ended.
        while Arc::strong_count(&changing) > 1 {
            changing.serve.services.update(|services| services.serves_boot = !services.serves_boot);
            changing.serve.boots.modify(|_| true);
            changing.content.held.modify(|_| true);
            // On a busy computer, lose the processor here and not while a subject is locked.
            std::thread::yield_now();
        }
    });
    let ask = async move {
        let options = Arc::new(Options::example(Origin::Operator, |_| ()));
        let stop = Stop::default();
        let config = SwarmConfig {
            key: NodeKey::generate(),
            fabric: FabricTag::of(b"test"),
            heads: Heads::default(),
            listen: vec![([127, 0, 0, 1], 0).into()],
            first_peers: Vec::new(),
            mdns: false,
            me: MemberInfo::new("example", [127, 0, 0, 1].into()),
            objects: Arc::new(store.clone()),
            shutdown: stop.swarm.clone(),
        };
        let (swarm, swarm_events) = Swarm::start(config).await.unwrap();
        let events = Events::new();
        let (exchange, _peering) = Peering::start(store.clone(), swarm.clone(), swarm_events, String::new());
        let read = write.readers();
        let tasks = Supervisor::new(events.clone());
        let jobs = JobLimit::new(&options.state);
        let status = Wiring {
            options,
            key: NodeKey::generate(),
            store,
            topics: Topics::new(Arc::new(swarm.clone())),
            swarm,
            exchange,
            events,
            root_reports: tokio::sync::broadcast::Sender::new(1),
            jobs,
            requested: Arc::default(),
            publishing: Arc::default(),
            faults: Arc::default(),
            own_files: None,
            has_restarted: false,
            read,
            tasks,
        }
        .status();
        for _ in 0..2000 {
            assert_eq!(status.json(false).await["name"], "example");
        }
        done.send(()).unwrap();
    };
    // Use a separate thread, because a deadlocked node never returns.
    std::thread::spawn(|| {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(ask);
    });
    answers.recv_timeout(Duration::from_secs(60)).expect("the node hangs");
}
