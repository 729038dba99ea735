//! A relay in front of each member's peer port, which drops or delays bytes by their sender and receiver.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use super::cell::{FAULTY, LinkFault};

const DELAY: Duration = Duration::from_millis(200);
/// Reads that may be in transit on a connection; beyond that, the sender waits.
const IN_TRANSIT: usize = 1024;
/// The other end of a single cut link. It starts as a follower.
const FAR_END: usize = 2;

/// Dropping it ends the relays.
pub struct Links {
    state: Arc<State>,
    _stop: oneshot::Sender<()>,
}

struct State {
    fault: watch::Sender<Option<LinkFault>>,
    processes: Mutex<[Option<u32>; 3]>,
}

impl Links {
    /// `ports` has each member's advertised port, and the port that it listens on.
    pub fn start(ports: [(u16, u16); 3]) -> io::Result<Self> {
        let state = Arc::new(State { fault: watch::Sender::new(None), processes: Mutex::default() });
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        for (member, (advertised, real)) in ports.into_iter().enumerate() {
            let listener = runtime.block_on(TcpListener::bind((Ipv4Addr::LOCALHOST, advertised)))?;
            let state = state.clone();
            runtime.spawn(async move {
                while let Ok((caller, _)) = listener.accept().await {
                    tokio::spawn(state.clone().relay(caller, member, real));
                }
            });
        }
        let (stop, stopped) = oneshot::channel();
        std::thread::spawn(move || runtime.block_on(stopped));
        Ok(Self { state, _stop: stop })
    }

    pub fn set(&self, fault: Option<LinkFault>) {
        self.state.fault.send_replace(fault);
    }

    /// The members' process ids. Connections of other processes are closed.
    pub fn processes(&self) -> MutexGuard<'_, [Option<u32>; 3]> {
        self.state.processes.lock().expect("no relay panics")
    }
}

impl State {
    async fn relay(self: Arc<Self>, mut caller: TcpStream, to: usize, port: u16) -> io::Result<()> {
        let ends = (caller.peer_addr()?, caller.local_addr()?);
        let state = self.clone();
        let from = tokio::task::spawn_blocking(move || {
            let processes = *state.processes.lock().expect("no relay panics");
            [(to + 1) % 3, (to + 2) % 3, to]
                .into_iter()
                .find(|from| processes[*from].and_then(|id| socket_of(id, ends)).is_some())
        });
        let from = from.await?.ok_or(io::ErrorKind::NotConnected)?;
        // A handshake needs both directions.
        self.transit(from, to).await?;
        self.transit(to, from).await?;
        let mut callee = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
        caller.set_nodelay(true)?;
        callee.set_nodelay(true)?;
        let (caller, callee) = (caller.split(), callee.split());
        tokio::select! {
            ended = self.copy(caller.0, callee.1, from, to) => ended,
            ended = self.copy(callee.0, caller.1, to, from) => ended,
        }
    }

    async fn copy(&self, mut source: ReadHalf<'_>, mut sink: WriteHalf<'_>, from: usize, to: usize) -> io::Result<()> {
        let (sender, mut receiver) = mpsc::channel(IN_TRANSIT);
        let read = async move {
            let mut buffer = vec![0; 64 << 10];
            loop {
                let length = source.read(&mut buffer).await.unwrap_or(0);
                let due = Instant::now() + self.transit(from, to).await?;
                if sender.send((due, buffer[..length].to_vec())).await.is_err() || length == 0 {
                    return io::Result::Ok(());
                }
            }
        };
        let write = async {
            while let Some((due, bytes)) = receiver.recv().await {
                if due > Instant::now() {
                    tokio::time::sleep_until(due).await;
                }
                // The other direction reports a closed connection, if the fault lets it.
                let _closed = sink.write_all(&bytes).await;
            }
        };
        tokio::join!(read, write).0
    }

    /// How long bytes take. If they are lost, the connection is silent while the fault lasts, and then breaks.
    async fn transit(&self, from: usize, to: usize) -> io::Result<Duration> {
        let fault = *self.fault.borrow();
        let touches = |member| from != to && [from, to].contains(&member);
        match fault.filter(|_| touches(FAULTY)) {
            None => Ok(Duration::ZERO),
            Some(LinkFault::Slow) => Ok(DELAY),
            Some(LinkFault::Cut) if !touches(FAR_END) => Ok(Duration::ZERO),
            Some(LinkFault::OneWay) if from == FAULTY => Ok(Duration::ZERO),
            Some(_) => {
                drop(self.fault.subscribe().wait_for(Option::is_none).await);
                Err(io::ErrorKind::ConnectionReset.into())
            }
        }
    }
}

/// The descriptor of a member's connection from one address to another. All members call from the same host, and not
/// every request names its sender.
fn socket_of(process: u32, ends: (SocketAddr, SocketAddr)) -> Option<i32> {
    let handle = pidfd_open(Pid::from_raw(process as i32)?, PidfdFlags::empty()).ok()?;
    std::fs::read_dir(format!("/proc/{process}/fd")).ok()?.flatten().find_map(|entry| {
        let number = entry.file_name().to_str()?.parse().ok()?;
        let socket = std::net::TcpStream::from(pidfd_getfd(&handle, number, PidfdGetfdFlags::empty()).ok()?);
        (socket.local_addr().ok()? == ends.0 && socket.peer_addr().ok()? == ends.1).then_some(number)
    })
}
