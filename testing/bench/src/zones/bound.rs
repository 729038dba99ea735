//! The least that consensus takes, measured through the same delays: one round trip for a linearizable read, and one round
//! trip and a sync for a write.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use super::relay::Relay;
use crate::results::{Figures, median};

const SAMPLES: usize = 100;

/// Returns both medians. `log` is a new file on the slow disk.
pub fn measure(round_trip: Duration, log: &Path) -> io::Result<Figures> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let relay = Relay::start(listener.local_addr()?.port(), round_trip)?;
    let follower = TcpStream::connect(("127.0.0.1", relay.port))?;
    let (leader, _) = listener.accept()?;
    follower.set_nodelay(true).and(leader.set_nodelay(true))?;
    let exchange = |bytes: &mut [u8]| -> io::Result<()> {
        for (mut from, mut to) in [(&follower, &leader), (&leader, &follower)] {
            from.write_all(bytes)?;
            to.read_exact(bytes)?;
        }
        Ok(())
    };
    let (log, mut value) = (File::create(log)?, [1; 2000]);
    // The cheapest sync is that of a block which was written before: it needs no commit of the file system's journal.
    log.write_all_at(&value, 0)?;
    log.sync_all()?;
    let (mut writes, mut gets) = (Vec::new(), Vec::new());
    for _ in 0..SAMPLES {
        let proposed = Instant::now();
        exchange(&mut value)?;
        log.write_all_at(&value, 0)?;
        log.sync_data()?;
        let synced = Instant::now();
        exchange(&mut [0])?;
        writes.push(synced.duration_since(proposed).as_secs_f64() * 1e3);
        gets.push(synced.elapsed().as_secs_f64() * 1e3);
    }
    let medians = [("bound_write_ms", median(writes)), ("bound_get_ms", median(gets))];
    Ok(medians.into_iter().filter_map(|(name, median)| Some((name.to_owned(), median?))).collect())
}
