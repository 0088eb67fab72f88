//! A "cable": the user-space backend of a virtio NIC, for systems where this process may not create taps.
//!
//! QEMU shares the machine's memory with this process ([`vhost`](super::vhost)). One thread per virtqueue copies frames
//! between the NIC and the bridge in the machine's network namespace.
//!
//! ```text
//! bridge ── tap0 ═ veth ═ wire0 ── packet socket ── threads ── queues in the machine's memory
//! ```

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::fd::AsFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering, fence};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use parking_lot::{Mutex, MutexGuard};
use virtio_bindings::virtio_config::VIRTIO_F_VERSION_1;
use virtio_bindings::virtio_net::{
    VIRTIO_NET_F_CSUM, VIRTIO_NET_F_GUEST_CSUM, VIRTIO_NET_F_GUEST_ECN, VIRTIO_NET_F_GUEST_TSO4,
    VIRTIO_NET_F_GUEST_TSO6, VIRTIO_NET_F_HOST_ECN, VIRTIO_NET_F_HOST_TSO4, VIRTIO_NET_F_HOST_TSO6,
    VIRTIO_NET_F_MRG_RXBUF,
};
use virtio_bindings::virtio_ring::{VIRTIO_RING_F_EVENT_IDX, VIRTIO_RING_F_INDIRECT_DESC};
use virtio_queue::{Queue, QueueOwnedT, QueueT, Reader};
use vm_memory::{Bytes, FileOffset, GuestAddress, GuestMemoryMmap, GuestRegionMmap, MmapRegion};

use super::arguments::tap;
use super::vhost::{Kind, Request};
use crate::Error;
use crate::frames::{MAX_FRAME, OFFLOAD_HEADER, PacketSocket};
use crate::netns::Namespace;
use crate::offloads::{Interface, Offloads};

/// The device that creates taps.
const TUN: &str = "/dev/net/tun";
/// Index of the machine's receive queue. Index 1 is its transmit queue.
const TO_MACHINE: usize = 0;
const QUEUES: usize = 2;
/// Largest queue that QEMU may set up, in descriptors (virtio 1.2, section 2.7).
const QUEUE_SIZE: u16 = 1024;
/// Maximum number of frames that a thread moves before it checks whether it should stop.
const BURST: usize = 256;
/// Receive offloads. Senders may use offloads only if the machine's driver accepts all of these.
const RX_OFFLOADS: u64 = 1 << VIRTIO_NET_F_GUEST_CSUM
    | 1 << VIRTIO_NET_F_GUEST_TSO4
    | 1 << VIRTIO_NET_F_GUEST_TSO6
    | 1 << VIRTIO_NET_F_GUEST_ECN;
/// Transmit offloads that the driver may use.
const TX_OFFLOADS: u64 = 1 << VIRTIO_NET_F_CSUM
    | 1 << VIRTIO_NET_F_HOST_TSO4
    | 1 << VIRTIO_NET_F_HOST_TSO6
    | 1 << VIRTIO_NET_F_HOST_ECN;
/// A frame may fill several buffers of the machine.
const MERGE_BUFFERS: u64 = 1 << VIRTIO_NET_F_MRG_RXBUF;
const EVENT_IDX: u64 = 1 << VIRTIO_RING_F_EVENT_IDX;
const MODERN: u64 = 1 << VIRTIO_F_VERSION_1;
/// `VHOST_USER_F_PROTOCOL_FEATURES`: QEMU starts no NIC without it.
const PROTOCOL: u64 = 1 << 30;
const FEATURES: u64 = RX_OFFLOADS
    | TX_OFFLOADS
    | MERGE_BUFFERS
    | EVENT_IDX
    | 1 << VIRTIO_RING_F_INDIRECT_DESC
    | MODERN
    | PROTOCOL;

/// Whether machines need cables in place of taps, because this process cannot open the tun device.
pub(super) fn is_needed() -> bool {
    File::options().read(true).write(true).open(TUN).is_err()
}

/// Returns the socket to which QEMU connects NIC `number`. `stem` is the machine's path in the run directory.
pub(super) fn socket(stem: &Path, number: u8) -> PathBuf {
    stem.with_extension(format!("card{number}"))
}

/// The cable of one NIC. Its threads stop when QEMU exits or this is dropped.
pub(super) struct Cable {
    listener: UnixListener,
    /// The connection to QEMU, once there is one.
    qemu: Arc<OnceLock<UnixStream>>,
    server: Option<JoinHandle<()>>,
}

impl Cable {
    /// Creates the cable of NIC `number`; its end at the bridge gets the name that the tap would have.
    pub(super) fn create(namespace: &Namespace, stem: &Path, number: u8) -> crate::Result<Cable> {
        let near = tap(number);
        let far = format!("wire{number}");
        namespace.ip(&["link", "add", &near, "type", "veth", "peer", "name", &far])?;
        namespace.ip(&["link", "set", &far, "up"])?;
        let failed = || Error::system("make a NIC without a tap");
        let open = || Ok((Interface::open(&near)?, PacketSocket::with_headers(&far)?));
        let (bridge, frames) = namespace.run(open)?.map_err(failed())?;
        bridge.set_offloads(Offloads::None).map_err(failed())?;
        let listener = UnixListener::bind(socket(stem, number)).map_err(failed())?;
        let waits = listener.try_clone().map_err(failed())?;
        let connection = Arc::new(OnceLock::new());
        let qemu = Arc::clone(&connection);
        let serve = move || {
            let accepted = waits.accept().map(|(accepted, _)| connection.get_or_init(|| accepted));
            let served = accepted.and_then(|qemu| {
                let served = Nic::new(bridge, frames).serve(qemu);
                // QEMU would wait for answers for ever.
                let _ = qemu.shutdown(Shutdown::Both);
                served
            });
            if let Err(error) = served {
                tracing::warn!(%error, "a machine has lost its NIC");
            }
        };
        let server = std::thread::Builder::new().name(far).spawn(serve).map_err(failed())?;
        Ok(Cable { listener, qemu, server: Some(server) })
    }
}

impl Drop for Cable {
    fn drop(&mut self) {
        // Ends the wait for a QEMU that never started.
        let _ = rustix::net::shutdown(&self.listener, rustix::net::Shutdown::Both);
        if let Some(qemu) = self.qemu.get() {
            // Fails only if QEMU has already exited.
            let _ = qemu.shutdown(Shutdown::Both);
        }
        if let Some(server) = self.server.take() {
            // A panic of the thread was printed already.
            let _ = server.join();
        }
    }
}

/// The state of a NIC, as QEMU has configured it.
struct Nic {
    shared: Arc<Shared>,
    /// The bridge's end of the cable.
    bridge: Interface,
    /// The regions of the machine's memory: address in QEMU, length, and guest physical address.
    regions: Vec<(u64, u64, u64)>,
    workers: [Option<Worker>; QUEUES],
}

/// What the threads of a NIC share.
struct Shared {
    frames: PacketSocket,
    memory: Mutex<Arc<GuestMemoryMmap>>,
    rings: [Mutex<Ring>; QUEUES],
    /// The features that the machine's driver has accepted.
    features: AtomicU64,
}

/// A queue, and the eventfd that interrupts the machine.
struct Ring {
    queue: Queue,
    call: Option<File>,
}

impl Ring {
    /// Notifies the machine of used buffers.
    fn interrupt(&self) -> io::Result<()> {
        // Several writes to an eventfd count as one.
        self.call.as_ref().map_or(Ok(()), |mut call| call.write_all(&1_u64.to_ne_bytes()))
    }
}

/// A thread that moves the frames of a queue. Dropping this ends it.
struct Worker {
    /// The eventfd by which the machine announces new buffers in the queue.
    kick: File,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        // Wakes the thread, which polls this eventfd.
        let _ = self.kick.write_all(&1_u64.to_ne_bytes());
        if let Some(thread) = self.thread.take() {
            // A panic of the thread was printed already.
            let _ = thread.join();
        }
    }
}

impl Nic {
    fn new(bridge: Interface, frames: PacketSocket) -> Nic {
        // The size is a power of two, as it must be.
        let ring = || Mutex::new(Ring { queue: Queue::new(QUEUE_SIZE).unwrap_or_default(), call: None });
        let shared = Shared {
            frames,
            memory: Mutex::default(),
            rings: [ring(), ring()],
            features: AtomicU64::default(),
        };
        Nic { shared: Arc::new(shared), bridge, regions: Vec::new(), workers: [None, None] }
    }

    /// Answers QEMU until it ends.
    fn serve(&mut self, qemu: &UnixStream) -> io::Result<()> {
        while let Some(request) = Request::receive(qemu)? {
            if let Some(answer) = self.handle(request.kind(), &request)? {
                request.answer(qemu, answer)?;
            }
        }
        Ok(())
    }

    /// Carries out a request of QEMU. Returns the reply, if the request needs one.
    fn handle(&mut self, kind: Kind, request: &Request) -> io::Result<Option<u64>> {
        let first = request.word(0);
        // In a request about a queue, the low half has the index of the queue, and the high half a value.
        let low = first & u64::from(u32::MAX);
        let high = first >> 32;
        match kind {
            Kind::GetFeatures => return Ok(Some(FEATURES)),
            Kind::GetProtocolFeatures => return Ok(Some(0)),
            Kind::SetFeatures => self.start_driver(first)?,
            Kind::SetMemory => self.map(request)?,
            Kind::SetQueueSize => {
                let size = u16::try_from(high).unwrap_or_default();
                self.ring(low)?.queue.try_set_size(size).map_err(io::Error::other)?;
            }
            Kind::SetQueueAddresses => {
                // After the flags come the addresses of the descriptors, of the used ring and of the available ring.
                let [descriptors, used, available] =
                    [1, 2, 3].map(|at| GuestAddress(self.guest_address(request.word(at))));
                let queue = &mut self.ring(low)?.queue;
                let set = queue
                    .try_set_desc_table_address(descriptors)
                    .and_then(|()| queue.try_set_used_ring_address(used))
                    .and_then(|()| queue.try_set_avail_ring_address(available));
                set.map_err(io::Error::other)?;
            }
            Kind::SetQueueBase => {
                let next = u16::try_from(high).unwrap_or_default();
                let queue = &mut self.ring(low)?.queue;
                queue.set_next_avail(next);
                queue.set_next_used(next);
            }
            Kind::GetQueueBase => {
                // This also stops the queue.
                if let Some(worker) = self.workers.get_mut(to_usize(low)) {
                    *worker = None;
                }
                let queue = &mut self.ring(low)?.queue;
                queue.set_ready(false);
                return Ok(Some(low | u64::from(queue.next_avail()) << 32));
            }
            Kind::SetQueueKick => self.start_queue(low & 0xff, request)?,
            Kind::SetQueueCall => {
                let memory = self.shared.memory();
                let mut ring = self.ring(low & 0xff)?;
                ring.call = request.files.first().map(File::try_clone).transpose()?;
                // The worker may have used buffers before QEMU passed this eventfd. Check the whole ring for a missed interrupt.
                let before = ring.queue.next_used().wrapping_sub(ring.queue.size());
                if ring.queue.ready() && wants_interrupt(&ring.queue, &memory, before).unwrap_or(false) {
                    ring.interrupt()?;
                }
            }
            Kind::Other => {}
        }
        Ok(None)
    }

    fn ring(&self, index: u64) -> io::Result<MutexGuard<'_, Ring>> {
        let ring = self.shared.rings.get(to_usize(index)).ok_or(io::ErrorKind::InvalidData)?;
        Ok(ring.lock())
    }

    /// Converts an address in QEMU to a guest physical address.
    fn guest_address(&self, address: u64) -> u64 {
        let region = self.regions.iter().find(|(from, length, _)| (*from..from + length).contains(&address));
        region.map_or(0, |(from, _, own)| address - from + own)
    }

    /// Handles the start of a driver. Each firmware has its own driver, and so does the operating system.
    fn start_driver(&mut self, features: u64) -> io::Result<()> {
        self.shared.features.store(features, Ordering::Relaxed);
        for index in 0..QUEUES {
            self.ring(index as u64)?.queue.set_event_idx(features & EVENT_IDX != 0);
        }
        self.bridge.set_offloads(if features & RX_OFFLOADS == RX_OFFLOADS {
            Offloads::Tcp
        } else {
            Offloads::None
        })?;
        // Discards the frames that were meant for the previous driver.
        while self.shared.frames.receive(&mut [0; OFFLOAD_HEADER])?.is_some() {}
        Ok(())
    }

    /// Maps the memory of the machine. The request has the number of regions, then for each its guest address,
    /// its length, its address in QEMU, and its offset in the file.
    fn map(&mut self, request: &Request) -> io::Result<()> {
        let mut mapped = Vec::new();
        self.regions.clear();
        let (regions, _) = request.words.get(1..).unwrap_or_default().as_chunks();
        for (&[own, length, theirs, place], file) in regions.iter().zip(&request.files) {
            let file = FileOffset::new(file.try_clone()?, place);
            let region = MmapRegion::from_file(file, to_usize(length)).map_err(io::Error::other)?;
            mapped.extend(GuestRegionMmap::new(region, GuestAddress(own)));
            self.regions.push((theirs, length, own));
        }
        let memory = GuestMemoryMmap::from_regions(mapped).map_err(io::Error::other)?;
        *self.shared.memory.lock() = Arc::new(memory);
        Ok(())
    }

    /// Starts or restarts the thread of queue `index`, with the kick eventfd that `request` carries.
    fn start_queue(&mut self, index: u64, request: &Request) -> io::Result<()> {
        let memory = self.shared.memory();
        let mut ring = self.ring(index)?;
        ring.queue.set_ready(true);
        // A queue beyond the end of the memory would make its thread loop forever.
        if !ring.queue.is_valid(&*memory) {
            return Err(io::ErrorKind::InvalidData.into());
        }
        drop(ring);
        let (Some(worker), Some(kick)) = (self.workers.get_mut(to_usize(index)), request.files.first())
        else {
            return Err(io::ErrorKind::InvalidData.into());
        };
        *worker = None;
        let stop = Arc::new(AtomicBool::new(false));
        let shared = Arc::clone(&self.shared);
        let stopped = Arc::clone(&stop);
        let waits = kick.try_clone()?;
        let kick = kick.try_clone()?;
        let carry = move || shared.carry(to_usize(index), &waits, &stopped);
        let thread = std::thread::Builder::new().name("netlab-card".into()).spawn(carry)?;
        *worker = Some(Worker { kick, stop, thread: Some(thread) });
        Ok(())
    }
}

/// An error of a queue, into which the machine's driver may have written anything.
#[derive(Debug, thiserror::Error)]
enum QueueError {
    #[error(transparent)]
    Queue(#[from] virtio_queue::Error),
    #[error(transparent)]
    System(#[from] io::Error),
}

/// A frame on its way to the machine; its length is 0 if there is none.
struct Frame {
    buffer: Vec<u8>,
    length: usize,
}

/// Why a thread stopped moving frames.
#[derive(PartialEq, Eq)]
enum Outcome {
    NoFrames,
    /// A burst is over: more frames may wait, but a request of QEMU may need the queue.
    Pause,
    /// The machine has no free buffers.
    NoBuffers,
}

impl Shared {
    /// Moves the frames of a queue whenever there are some.
    fn carry(&self, index: usize, mut kick: &File, stop: &AtomicBool) {
        let mut frame = Frame { buffer: vec![0; MAX_FRAME], length: 0 };
        let mut end = Outcome::NoFrames;
        while !stop.load(Ordering::Relaxed) {
            let wait = |file| PollFd::new(file, PollFlags::POLLIN);
            let mut files = [wait(kick.as_fd()), wait(self.frames.as_fd())];
            // Only the receive queue polls the packet socket, and not while it waits for the machine to add buffers.
            let from_bridge = index == TO_MACHINE && end == Outcome::NoFrames;
            if end != Outcome::Pause {
                let files = files.get_mut(..1 + usize::from(from_bridge)).unwrap_or_default();
                // A signal only ends the wait early.
                let _ = poll(files, PollTimeout::NONE);
            }
            // Resets the eventfd; fails if the machine did not write there.
            let _ = kick.read(&mut [0; 8]);
            let moved = self.move_frames(index, &mut frame, stop);
            end = moved.unwrap_or_else(|error| {
                tracing::debug!(%error, "a machine's NIC waits for its driver");
                Outcome::NoBuffers
            });
        }
    }

    /// Moves up to `BURST` frames of queue `index`, then interrupts the machine if its driver wants that.
    fn move_frames(&self, index: usize, frame: &mut Frame, stop: &AtomicBool) -> Result<Outcome, QueueError> {
        let Some(ring) = self.rings.get(index) else { return Ok(Outcome::NoBuffers) };
        let mut ring = ring.lock();
        if !ring.queue.ready() {
            return Ok(Outcome::NoBuffers);
        }
        let memory = self.memory();
        let before = ring.queue.next_used();
        let moved = if index == TO_MACHINE {
            self.to_machine(&mut ring.queue, &memory, frame)
        } else {
            self.to_bridge(&mut ring.queue, &memory, &mut frame.buffer, stop)
        };
        if ring.queue.next_used() != before && wants_interrupt(&ring.queue, &memory, before)? {
            ring.interrupt()?;
        }
        moved
    }

    fn memory(&self) -> Arc<GuestMemoryMmap> {
        Arc::clone(&self.memory.lock())
    }

    /// Returns the length of the header of each frame in the queues. For newer drivers it includes a buffer count.
    fn header(&self) -> usize {
        let features = self.features.load(Ordering::Relaxed);
        OFFLOAD_HEADER + if features & (MODERN | MERGE_BUFFERS) == 0 { 0 } else { 2 }
    }

    /// Moves frames from the bridge to the machine, until its buffers are full.
    fn to_machine(
        &self,
        queue: &mut Queue,
        memory: &Arc<GuestMemoryMmap>,
        frame: &mut Frame,
    ) -> Result<Outcome, QueueError> {
        for _ in 0..BURST {
            if frame.length == 0 {
                let length = self.frames.receive(&mut frame.buffer).map_err(io::Error::from)?;
                let Some(length) = length else { return Ok(Outcome::NoFrames) };
                frame.length = length;
            }
            let bytes = frame.buffer.get(..frame.length).unwrap_or_default();
            if !self.put(queue, memory, bytes)? {
                return Ok(Outcome::NoBuffers);
            }
            frame.length = 0;
        }
        Ok(Outcome::Pause)
    }

    /// Puts a frame into buffers of the machine, or drops it. Returns false if the frame must wait for more buffers.
    fn put(
        &self,
        queue: &mut Queue,
        memory: &Arc<GuestMemoryMmap>,
        frame: &[u8],
    ) -> Result<bool, QueueError> {
        let merges = self.features.load(Ordering::Relaxed) & MERGE_BUFFERS != 0;
        let (offloads, mut rest) = frame.split_at_checked(OFFLOAD_HEADER).unwrap_or_default();
        let mut buffers = Vec::new();
        let mut room = 0;
        while room < self.header() + rest.len() {
            let Some(buffer) = queue.iter(Arc::clone(memory))?.next() else {
                // The machine sends a notification when it adds buffers.
                if queue.enable_notification(&**memory)? {
                    continue;
                }
                buffers.iter().for_each(|_| queue.go_to_previous_position());
                return Ok(false);
            };
            if !merges && !buffers.is_empty() {
                // The driver accepts no frames of this size, so this one is dropped.
                buffers.iter().for_each(|_| queue.go_to_previous_position());
                queue.go_to_previous_position();
                return Ok(true);
            }
            let head = buffer.head_index();
            let buffer = buffer.writer(memory).ok().filter(|buffer| buffer.available_bytes() > 0);
            let Some(buffer) = buffer else {
                // The buffer is unusable, so the frame is dropped and the buffers go back to the machine.
                let offered: Vec<_> = buffers.iter().map(|(head, _)| (*head, 0)).chain([(head, 0)]).collect();
                add_used_all(queue, memory, &offered)?;
                return Ok(true);
            };
            room += buffer.available_bytes();
            buffers.push((head, buffer));
        }
        let count = u16::try_from(buffers.len()).unwrap_or(u16::MAX).to_le_bytes();
        let header = [offloads, &count].concat();
        let mut header = header.get(..self.header()).unwrap_or_default();
        let mut used = Vec::with_capacity(buffers.len());
        for (head, mut buffer) in buffers {
            buffer.write_all(std::mem::take(&mut header))?;
            let part = rest.split_off(..rest.len().min(buffer.available_bytes())).unwrap_or_default();
            buffer.write_all(part)?;
            used.push((head, u32::try_from(buffer.bytes_written()).unwrap_or(u32::MAX)));
        }
        add_used_all(queue, memory, &used)?;
        Ok(true)
    }

    /// Copies a frame that the machine has sent; returns its length.
    fn read(&self, mut sent: Reader<'_>, buffer: &mut [u8]) -> Result<usize, QueueError> {
        let mut frame = sent.split_at(self.header())?;
        let length = OFFLOAD_HEADER + frame.available_bytes();
        let buffer = buffer.get_mut(..length).ok_or(io::ErrorKind::InvalidData).map_err(io::Error::from)?;
        let (offloads, content) = buffer.split_at_mut(OFFLOAD_HEADER);
        sent.read_exact(offloads)?;
        frame.read_exact(content)?;
        Ok(length)
    }

    /// Moves frames that the machine has sent to the bridge.
    fn to_bridge(
        &self,
        queue: &mut Queue,
        memory: &Arc<GuestMemoryMmap>,
        buffer: &mut [u8],
        stop: &AtomicBool,
    ) -> Result<Outcome, QueueError> {
        queue.disable_notification(&**memory)?;
        for _ in 0..BURST {
            // Each frame may wait for a slow link.
            if stop.load(Ordering::Relaxed) {
                break;
            }
            let Some(sent) = queue.iter(Arc::clone(memory))?.next() else {
                if queue.enable_notification(&**memory)? {
                    continue;
                }
                return Ok(Outcome::NoFrames);
            };
            let head = sent.head_index();
            let length =
                sent.reader(memory).map_err(QueueError::from).and_then(|sent| self.read(sent, buffer));
            match length {
                Ok(length) => self.frames.send(buffer.get(..length).unwrap_or_default()),
                Err(error) => tracing::debug!(%error, "a machine has sent an invalid frame"),
            }
            queue.add_used(&**memory, head, 0)?;
        }
        Ok(Outcome::Pause)
    }
}

/// Returns buffers to the machine, which sees them all at once (virtio 1.2, section 2.7.8).
/// Each entry of `used` is the index of a buffer's first descriptor, and the number of bytes written.
fn add_used_all(queue: &mut Queue, memory: &GuestMemoryMmap, used: &[(u16, u32)]) -> Result<(), QueueError> {
    let Some(((last, length), others)) = used.split_last() else { return Ok(()) };
    let mut place = queue.next_used();
    for (head, length) in others {
        let entry = u64::from(*head) | u64::from(*length) << 32;
        // Flags and index take 4 bytes, and each entry 8. Only `add_used` below publishes the new index.
        let at = queue.used_ring() + 4 + 8 * u64::from(place % queue.size());
        memory.write_obj(entry.to_le(), GuestAddress(at)).map_err(io::Error::other)?;
        place = place.wrapping_add(1);
    }
    queue.set_next_used(place);
    Ok(queue.add_used(memory, *last, *length)?)
}

/// Whether the machine wants an interrupt for the buffers used since `before` (virtio 1.2, sections 2.7.7 and 2.7.10).
fn wants_interrupt(queue: &Queue, memory: &GuestMemoryMmap, before: u16) -> Result<bool, QueueError> {
    // The machine may be enabling interrupts right now, and must then see the used buffers.
    fence(Ordering::SeqCst);
    let read = |at: u64| -> io::Result<u16> {
        let word = memory.load(GuestAddress(queue.avail_ring() + at), Ordering::Relaxed);
        word.map(u16::from_le).map_err(io::Error::other)
    };
    if !queue.event_idx_enabled() {
        return Ok(read(0)? & 1 == 0);
    }
    let now = queue.next_used();
    // The field `used_event` follows the flags, the index and the entries of the available ring.
    let event = read(4 + 2 * u64::from(queue.size()))?;
    Ok(now.wrapping_sub(event).wrapping_sub(1) < now.wrapping_sub(before))
}

/// Converts a number from QEMU. One that is too large becomes `usize::MAX`, which is never valid.
fn to_usize(value: u64) -> usize {
    usize::try_from(value).unwrap_or(usize::MAX)
}
