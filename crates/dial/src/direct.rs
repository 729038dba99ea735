//! Connects to one of several addresses, with staggered attempts (RFC 8305).

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use tokio::net::{TcpSocket, TcpStream};

use crate::error::Error;

/// How long an address may stay silent before the next one is tried as well.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// Connects with `TCP_NODELAY`, from `source` if there is one. All attempts have started within `window`.
pub(crate) async fn connect(
    mut addresses: Vec<SocketAddr>,
    source: Option<IpAddr>,
    window: Duration,
) -> Result<TcpStream, Error> {
    addresses.retain(|address| source.is_none_or(|source| source.is_ipv4() == address.is_ipv4()));
    let delay = ATTEMPT_DELAY.min(window.div_f64(addresses.len().max(1) as f64));
    let mut waiting = addresses.into_iter();
    let (mut running, mut last) = (Vec::new(), Error::Family);
    loop {
        if let Some(address) = waiting.next() {
            running.push(Box::pin(async move {
                connect_from(source, address).await.map_err(|cause| Error::Connect { address, cause })
            }));
        }
        if running.is_empty() {
            return Err(last);
        }
        tokio::select! {
            finished = next_finished(&mut running) => match finished {
                Ok(stream) => return Ok(stream),
                Err(error) => last = error,
            },
            () = tokio::time::sleep(delay), if waiting.len() > 0 => {}
        }
    }
}

/// Waits for one of the futures, and removes it.
async fn next_finished<F: Future>(running: &mut Vec<Pin<Box<F>>>) -> F::Output {
    std::future::poll_fn(|cx| {
        for index in 0..running.len() {
            if let Poll::Ready(output) = running[index].as_mut().poll(cx) {
                running.remove(index);
                return Poll::Ready(output);
            }
        }
        Poll::Pending
    })
    .await
}

async fn connect_from(source: Option<IpAddr>, address: SocketAddr) -> io::Result<TcpStream> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.set_nodelay(true)?;
    if let Some(source) = source {
        socket.bind((source, 0).into())?;
    }
    socket.connect(address).await
}

#[cfg(test)]
mod tests {
    use std::net::Ipv6Addr;

    use super::*;

    const WINDOW: Duration = Duration::from_millis(10);

    /// A socket that refuses connections until it listens.
    fn bound() -> (TcpSocket, SocketAddr) {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let address = socket.local_addr().unwrap();
        (socket, address)
    }

    #[tokio::test]
    async fn a_silent_address_does_not_hide_the_others() {
        let [(full, silent), (_closed, refusing), (open, answering)] = [bound(), bound(), bound()];
        // The kernel drops the packets for a listener whose queue is full.
        let _listeners = (full.listen(0).unwrap(), open.listen(1).unwrap());
        let _queued = TcpStream::connect(silent).await.unwrap();
        let connecting = connect(vec![silent, refusing, silent, answering], None, WINDOW);
        let stream = tokio::time::timeout(Duration::from_secs(60), connecting).await.unwrap().unwrap();
        assert_eq!((stream.peer_addr().unwrap(), stream.nodelay().unwrap()), (answering, true));
    }

    #[tokio::test]
    async fn errors_name_their_cause() {
        let (_closed, refusing) = bound();
        let error = connect(vec![refusing; 2], None, WINDOW).await.unwrap_err();
        assert_eq!(error.to_string(), format!("dial tcp {refusing}: connect: connection refused"));
        let other_family = connect(vec![refusing], Some(Ipv6Addr::LOCALHOST.into()), WINDOW).await;
        assert!(matches!(other_family, Err(Error::Family)));
    }
}
