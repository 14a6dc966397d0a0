//! `shutdown_after` gives a server and all calls one limit.

use std::{future::pending, time::Duration};

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    time::{Instant, sleep},
};
use zklock::{Error, Locks, TestClock};
use zklock_fixtures::{Outcome, PATIENCE, in_time, on_clock};

const MINUTE: Duration = Duration::from_mins(1);

async fn work_for(locks: &Locks, time: Duration) -> Result<(), Error> {
    locks.mutex("/orders").timeout(None).acquire().await?.run(sleep(time)).await
}

#[tokio::test(start_paused = true)]
async fn the_limit_starts_with_draining_and_requests_still_get_locks() -> Outcome {
    let locks = on_clock(&TestClock::new()).await?;
    let server = async {
        sleep(10 * MINUTE).await;
        locks.drain();
        sleep(MINUTE).await;
        work_for(&locks, MINUTE).await
    };

    assert!(locks.shutdown_after(server, 3 * MINUTE).await?);
    assert!(locks.is_closed());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_server_and_the_calls_that_outlive_it_share_one_limit() -> Outcome {
    for server_time in [2 * MINUTE, 60 * MINUTE] {
        let locks = on_clock(&TestClock::new()).await?;
        let server = async {
            locks.drain();
            sleep(server_time).await;
            Ok::<_, Error>(())
        };

        let began = Instant::now();
        let (call, is_clean) =
            tokio::join!(work_for(&locks, 4 * MINUTE), locks.shutdown_after(server, 3 * MINUTE));
        assert!(!is_clean? && matches!(call, Err(Error::Lost { .. })), "{call:?}");
        assert_eq!(began.elapsed().as_secs(), 180);
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_server_that_hangs_without_a_call_is_dropped() -> Outcome {
    let locks = on_clock(&TestClock::new()).await?;
    locks.drain();
    assert!(!locks.shutdown_after(pending::<Result<(), Error>>(), MINUTE).await?);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_stopped_request_can_still_respond() -> Outcome {
    let locks = on_clock(&TestClock::new()).await?;
    let mut response = None;
    let server = async {
        locks.drain();
        let result = work_for(&locks, 60 * MINUTE).await;
        sleep(Duration::from_millis(100)).await;
        response = result.err();
        Ok::<_, Error>(())
    };

    assert!(!locks.shutdown_after(server, MINUTE).await?);
    assert!(matches!(response, Some(Error::Lost { .. })), "{response:?}");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_failed_server_returns_its_error_after_the_running_calls() -> Outcome {
    let locks = on_clock(&TestClock::new()).await?;
    let server = async {
        sleep(MINUTE).await;
        Err::<(), _>("the listener has failed")
    };

    let (call, result) = tokio::join!(work_for(&locks, 2 * MINUTE), locks.shutdown_after(server, 3 * MINUTE));
    assert_eq!(result, Err("the listener has failed"));
    assert!(call.is_ok() && locks.is_closed());
    Ok(())
}

#[tokio::test]
async fn an_axum_request_that_began_before_draining_gets_its_lock() -> Outcome {
    let locks = Locks::memory();
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    let (stop, stopped) = tokio::sync::watch::channel(false);

    let own = locks.clone();
    let handler = async move || {
        own.drain();
        stop.send_replace(true);
        // The listener closes when the shutdown has begun.
        while TcpStream::connect(address).await.is_ok() {
            sleep(Duration::from_millis(10)).await;
        }
        work_for(&own, Duration::ZERO).await.map_or_else(|error| error.kind(), |()| "paid")
    };
    let server = axum::serve(listener, axum::Router::new().route("/", axum::routing::get(handler)))
        .with_graceful_shutdown(async move { _ = stopped.clone().wait_for(|&stop| stop).await });
    let service = tokio::spawn(async move { locks.shutdown_after(server, PATIENCE).await });

    let mut client = TcpStream::connect(address).await?;
    client.write_all(b"GET / HTTP/1.1\r\nHost: shop\r\n\r\n").await?;
    let mut response = String::new();
    in_time(client.read_to_string(&mut response)).await?;
    assert!(response.ends_with("paid"), "{response}");
    assert!(in_time(service).await??);
    Ok(())
}
