//! Wraps a body in the queries that can refute the guess that it uses an outer MySQL transaction.
//!
//! The body's result waits for the second query. A result that is not `Send` would then make the
//! function's future lose `Send`, so such a function gets no queries.

use std::{future::Ready, marker::PhantomData};

/// Selects the steps for a body that returns `R`. The macro emits `Returning::<R>::watched(body)`,
/// and the body starts with `Returning::<R>::start_watching().await`.
#[derive(Debug)]
pub struct Returning<R: ?Sized>(PhantomData<R>);

/// The steps for a body that is not watched. Inherent functions take precedence.
pub trait NotWatched {
    /// Does nothing.
    fn start_watching() -> Ready<()> {
        std::future::ready(())
    }

    /// Returns `body` unchanged.
    fn watched<F>(body: F) -> F {
        body
    }
}

impl<R: ?Sized> NotWatched for Returning<R> {}

#[cfg(feature = "mysql")]
mod mysql {
    use std::{
        pin::Pin,
        task::{Context, Poll, ready},
    };

    use pin_project_lite::pin_project;

    use super::Returning;
    use crate::{
        boxed::BoxFuture,
        call::idle_connection::{Moment, watch_requests},
    };

    impl<R: Send> Returning<R> {
        /// Runs the first query, if the call needs it.
        pub fn start_watching() -> FirstQuery {
            FirstQuery(watch_requests(Moment::BeforeBody))
        }

        /// Runs `body`, and then the second query if the call needs it.
        pub fn watched<F: Future>(body: F) -> Watched<F, F::Output> {
            Watched { body, finished: None }
        }
    }

    /// The future of [`Returning::start_watching`].
    pub struct FirstQuery(Option<BoxFuture<'static, ()>>);

    impl Future for FirstQuery {
        type Output = ();

        fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
            self.0.as_mut().map_or(Poll::Ready(()), |query| query.as_mut().poll(context))
        }
    }

    pin_project! {
        /// The future of [`Returning::watched`]. An `async fn` would store the body twice.
        pub struct Watched<F, R> {
            #[pin]
            body: F,
            // The body's result and the second query are boxed, because few calls have them.
            finished: Option<Box<(R, BoxFuture<'static, ()>)>>,
        }
    }

    impl<F: Future<Output = R>, R> Future for Watched<F, R> {
        type Output = R;

        fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<R> {
            let this = self.project();
            let (result, mut query) = if let Some(finished) = this.finished.take() {
                *finished
            } else {
                let result = ready!(this.body.poll(context));
                let Some(query) = watch_requests(Moment::AfterBody) else { return Poll::Ready(result) };
                (result, query)
            };
            if query.as_mut().poll(context).is_ready() {
                return Poll::Ready(result);
            }
            *this.finished = Some(Box::new((result, query)));
            Poll::Pending
        }
    }

    impl_debug!(FirstQuery);
    impl_debug!([F, R] Watched<F, R>);
}
