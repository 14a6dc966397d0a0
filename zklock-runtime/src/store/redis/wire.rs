//! A connection whose socket is written by whoever awaits a command, and not by a task that has to be woken for it.

use std::{future::poll_fn, io, pin::pin};

use redis::{
    AsyncConnectionConfig, Client, ConnectionAddr, ConnectionInfo, RedisResult, aio::MultiplexedConnection,
};
use tokio::{
    net::{TcpStream, lookup_host},
    task::JoinSet,
};

use crate::store::BoxFuture;

/// Reads and writes the socket. Empty when that is closed, or where the driver keeps it to a task of its own: all but plain TCP.
pub(super) struct Wire(Option<BoxFuture<()>>);

impl Wire {
    pub(super) async fn open(
        address: &ConnectionInfo,
        config: AsyncConnectionConfig,
    ) -> RedisResult<(Self, MultiplexedConnection)> {
        let ConnectionAddr::Tcp(host, port) = address.addr() else {
            let client = Client::open(address.clone())?;
            return Ok((Self(None), client.get_multiplexed_async_connection_with_config(&config).await?));
        };
        let socket = connect(host, *port).await?;
        socket.set_nodelay(true)?;
        let (connection, wire) =
            MultiplexedConnection::new_with_config(address.redis_settings(), socket, config).await?;
        Ok((Self(Some(Box::pin(wire))), connection))
    }

    /// Whatever waits for the connection gets on only in here.
    pub(super) async fn carry<T>(&mut self, future: impl Future<Output = T>) -> T {
        let mut future = pin!(future);
        poll_fn(|context| {
            let polled = future.as_mut().poll(context);
            if polled.is_ready() {
                return polled;
            }
            self.0.take_if(|wire| wire.as_mut().poll(context).is_ready());
            // An answer that has come must not lose against a time limit that has passed meanwhile.
            future.as_mut().poll(context)
        })
        .await
    }
}

/// To the first of the host's addresses that answers.
async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    let mut tries: JoinSet<_> = lookup_host((host, port)).await?.map(TcpStream::connect).collect();
    let mut last = io::Error::new(io::ErrorKind::NotFound, "the host has no address");
    while let Some(tried) = tries.join_next().await {
        match tried? {
            Ok(socket) => return Ok(socket),
            Err(error) => last = error,
        }
    }
    Err(last)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::{sync::oneshot, time::timeout};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_answer_that_has_come_is_taken_though_the_time_is_over() {
        let (answer, answered) = oneshot::channel();
        let mut wire = Wire(Some(Box::pin(async { answer.send("PONG").unwrap() })));
        let mut late = pin!(timeout(Duration::from_millis(1), wire.carry(answered)));
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!(late.as_mut().await, Ok(Ok("PONG")));
    }
}
