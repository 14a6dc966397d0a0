//! The HTTP server of one port. It serves the page, the order endpoints and the timeline events.

use std::{collections::VecDeque, convert::Infallible, io};

use axum::{
    Extension, Router,
    extract::Request,
    http::{HeaderValue, header::ACCESS_CONTROL_ALLOW_ORIGIN},
    middleware::{self, Next},
    response::{Html, Response, Sse, sse},
    routing::get,
};
use futures_util::{Stream, stream};
use serde::Serialize;
use tokio::{
    net::TcpListener,
    sync::{broadcast, watch},
};
use tracing::Instrument;

use crate::timeline::{Event, Timeline, now};

/// A server that has bound its port but does not serve requests yet.
pub(crate) struct Server {
    pub(crate) port: u16,
    listener: TcpListener,
}

/// The description of a server, which the page receives as the first event of the stream.
#[derive(Clone, Serialize)]
pub(crate) struct About {
    pub(crate) port: u16,
    /// The other servers. Each entry is a URL, or a port such as `:8081` on the host that served
    /// the page.
    pub(crate) peers: Vec<String>,
    /// The address of the lock store, or `None` if the database of the orders stores the locks.
    pub(crate) locks: Option<String>,
    pub(crate) database: String,
    /// The server's current time, in milliseconds since the Unix epoch.
    pub(crate) now: f64,
}

impl Server {
    pub(crate) async fn bind(host: &str, port: u16) -> Result<Self, String> {
        let taken = |error: io::Error| match error.kind() {
            io::ErrorKind::AddrInUse => {
                format!("port {port} is taken: stop what listens there, or choose another with --port")
            }
            _ => format!("cannot listen on {host}:{port}: {error}"),
        };
        let listener = TcpListener::bind((host, port)).await.map_err(taken)?;
        let port = listener.local_addr().map_err(taken)?.port();
        Ok(Self { port, listener })
    }

    /// Serves requests until `stop` is set and all running requests have finished.
    pub(crate) async fn serve(
        self,
        routes: Router,
        about: About,
        timeline: Timeline,
        stop: watch::Receiver<bool>,
    ) -> io::Result<()> {
        let port = self.port;
        let app = Router::new()
            .route("/", get(Html(include_str!("page.html"))))
            .route("/orders.rs", get(include_str!("orders.rs")))
            .route("/events", get(events))
            .merge(routes)
            .layer(Extension((about, timeline, stop.clone())))
            .layer(middleware::from_fn(move |request: Request, next: Next| {
                next.run(request).instrument(Timeline::request(port))
            }))
            .layer(middleware::map_response(async |mut response: Response| {
                // The page also sends requests to the other port, which is a different origin.
                response.headers_mut().insert(ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"));
                response
            }));
        axum::serve(self.listener, app).with_graceful_shutdown(stopped(stop)).await
    }
}

/// Resolves when `stop` is set.
pub(crate) async fn stopped(mut stop: watch::Receiver<bool>) {
    // An error means that the sender was dropped, which also counts as a stop.
    let _ = stop.wait_for(|&stop| stop).await;
}

type State = (About, Timeline, watch::Receiver<bool>);

/// Streams the timeline of one port as server-sent events.
async fn events(
    Extension((about, timeline, stop)): Extension<State>,
) -> Sse<impl Stream<Item = Result<sse::Event, Infallible>>> {
    let (past, live) = timeline.watch();
    let about = About { now: now(), ..about };
    let hello = sse::Event::default().event("hello").json_data(&about);
    let feed = Feed { port: about.port, past, live, stop };
    let steps = stream::unfold(feed, async |mut feed| {
        let event = feed.next().await?;
        Some((sse::Event::default().event("step").json_data(&event), feed))
    });
    let all = stream::StreamExt::chain(stream::iter([hello]), steps);
    // This drops events that fail to serialize, which cannot happen with these types.
    let all = stream::StreamExt::filter_map(all, async |event| event.ok().map(Ok));
    Sse::new(all).keep_alive(sse::KeepAlive::default())
}

struct Feed {
    port: u16,
    past: VecDeque<Event>,
    live: broadcast::Receiver<Event>,
    stop: watch::Receiver<bool>,
}

impl Feed {
    async fn next(&mut self) -> Option<Event> {
        loop {
            let event = if let Some(event) = self.past.pop_front() {
                event
            } else {
                tokio::select! {
                    event = self.live.recv() => match event {
                        Ok(event) => event,
                        Err(broadcast::error::RecvError::Lagged(_)) => continue,
                        Err(broadcast::error::RecvError::Closed) => return None,
                    },
                    () = stopped(self.stop.clone()) => return None,
                }
            };
            if event.port == self.port {
                return Some(event);
            }
        }
    }
}
