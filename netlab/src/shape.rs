//! Rate limits of a cable: one token bucket (tc-tbf(8)) for each direction.

/// The rate of one direction of a cable. Rates count Ethernet frames, headers included.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkShape {
    /// Bits per second.
    pub rate_bit: u64,
    /// Bytes that may pass at once after a pause.
    pub burst_bytes: u64,
    /// Size of the queue, as the buffer of a switch port.
    pub queue_bytes: u64,
}

/// The smallest bucket that reaches the rate with the kernel's timer tick.
const MIN_BURST: u64 = 16 * 1024;
/// Largest bucket: a larger one would let short transfers pass without a limit.
const MAX_BURST: u64 = 256 * 1024;
/// Smallest queue: even slow links can buffer a few dozen full frames.
const MIN_QUEUE: u64 = 64 * 1024;

impl LinkShape {
    /// Makes a limit with a bucket of 10 ms and a queue of 50 ms, within bounds.
    #[must_use]
    pub fn rate(rate_bit: u64) -> LinkShape {
        let per_second = rate_bit / 8;
        LinkShape {
            rate_bit,
            burst_bytes: (per_second / 100).clamp(MIN_BURST, MAX_BURST),
            queue_bytes: (per_second / 20).max(MIN_QUEUE),
        }
    }

    /// Returns the arguments for `tc qdisc replace dev DEVICE …`.
    pub(crate) fn words(&self) -> Vec<String> {
        let LinkShape { rate_bit, burst_bytes, queue_bytes } = self;
        let words = format!("root tbf rate {rate_bit}bit burst {burst_bytes}b limit {queue_bytes}b");
        words.split(' ').map(str::to_owned).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_follow_the_rate() {
        let gigabit = LinkShape::rate(1_000_000_000);
        assert_eq!((gigabit.burst_bytes, gigabit.queue_bytes), (MAX_BURST, 6_250_000));
        let slow = LinkShape::rate(1_000_000);
        assert_eq!((slow.burst_bytes, slow.queue_bytes), (MIN_BURST, MIN_QUEUE));
        assert_eq!(slow.words().join(" "), "root tbf rate 1000000bit burst 16384b limit 65536b");
    }
}
