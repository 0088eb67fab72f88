//! The service on real sockets of the loopback interface, with paused time.

use std::net::{Ipv4Addr, TcpListener};

use async_trait::async_trait;
use config::configuration::{Configuration, one_text};
use fabric::id::{Hash, ObjectId};
use fabric::trust::Settings;
use model::event::Events;
use model::limits::Limits;
use pxe::files::{FileError, FileRequest, ServedFile};
use tokio::time::timeout_at;

use super::*;
use crate::subjects::{UefiFiles, Writer};

const OLD: u16 = 7781;
const NEW: u16 = 7782;
const SECOND: Duration = Duration::from_secs(1);

struct NoFiles;

#[async_trait]
impl BootFiles for NoFiles {
    async fn open(&self, _: &FileRequest) -> Result<ServedFile, FileError> {
        Err(FileError::NotFound)
    }
}

fn configured(text: &str) -> Shared<ActiveSettings> {
    let signed = Settings::default_for_bare_switch("test");
    let text = one_text(text);
    let configuration = Arc::new(Configuration::read(&text, &signed).unwrap());
    Shared::new(ActiveSettings {
        id: None,
        signed,
        configuration,
        own_name: None,
        uefi: UefiFiles::default(),
        arrived: std::time::Instant::now(),
    })
}

fn setup(settings: &Writer<Option<Shared<ActiveSettings>>>, clients: Reader<ForeignClients>) -> Setup {
    Setup {
        files: Arc::new(NoFiles),
        families: Families::Ipv4,
        bounds: Bounds { limits: Limits::default(), upload: None, sent: Arc::default() },
        steps: Steps::new(Events::new(), Writer::default()),
        stop: CancellationToken::new(),
        settings: settings.reader(),
        foreign_clients: clients,
    }
}

/// Returns an address that no other test uses at the same time.
fn own_address() -> Ipv4Addr {
    Ipv4Addr::new(127, fastrand::u8(1..255), fastrand::u8(..), fastrand::u8(1..255))
}

/// Drives the service as the node's main loop does.
async fn run_for(time: Duration, service: &mut HttpService, sockets: &mut Sockets) {
    let end = Instant::now() + time;
    while timeout_at(end, service.due()).await.is_ok() {
        service.advance(sockets).await;
    }
}

/// Moves a service to another port, and checks that another server can have the old one after `grace`, and no earlier.
async fn check_move(clients: Reader<ForeignClients>, grace: Duration) {
    let address = own_address();
    let is_free = |port| TcpListener::bind((address, port)).is_ok();
    let settings = Writer::default();
    let setup = setup(&settings, clients);
    let mut sockets = Sockets::default();
    let mut service = HttpService::start(setup, SocketAddrV4::new(address, OLD), &mut sockets).unwrap();

    settings.set(Some(configured(&format!("http-port = {NEW}"))));
    run_for(grace.saturating_sub(SECOND), &mut service, &mut sockets).await;
    assert_eq!(service.open_ports(), [OLD, NEW]);
    assert!(!is_free(OLD) && !is_free(NEW));

    run_for(2 * SECOND, &mut service, &mut sockets).await;
    assert_eq!(service.open_ports(), [NEW]);
    assert!(is_free(OLD) && !is_free(NEW));
}

#[tokio::test(start_paused = true)]
async fn the_old_port_becomes_free_after_ten_minutes() {
    check_move(Writer::default().reader(), Duration::from_mins(10)).await;
}

#[tokio::test(start_paused = true)]
async fn the_old_port_stays_for_six_hours_if_an_installer_may_use_it() {
    let clients = Writer::<ForeignClients>::default();
    let installer = ObjectId(Hash::of(b"installer"));
    clients.modify(|all| all.insert([192, 0, 2, 7].into(), installer, std::time::Instant::now()));
    check_move(clients.reader(), Duration::from_hours(6)).await;
}

#[tokio::test(start_paused = true)]
async fn the_port_of_the_kernel_line_counts_only_until_the_configuration_arrives() {
    let settings = Writer::default();
    let setup = setup(&settings, Writer::default().reader());
    let mut sockets = Sockets::default();
    let mut service = HttpService::start(setup, SocketAddrV4::new(own_address(), OLD), &mut sockets).unwrap();
    run_for(SECOND, &mut service, &mut sockets).await;
    assert_eq!(service.open_ports(), [OLD]);

    settings.set(Some(configured("")));
    run_for(SECOND, &mut service, &mut sockets).await;
    // Only root can bind that port.
    assert!(service.port() == 80 || service.problem().is_some());
}
