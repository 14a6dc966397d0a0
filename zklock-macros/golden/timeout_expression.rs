impl Service {
    async fn book(
        config: &Config,
        seat: u64,
        outer: &mut PgConnection,
    ) -> Result<(), AppError> {
        {
            #[deprecated(
                note = "a transaction on `outer` that `#[zk_lock]` did not begin may commit after the lock is released; write `until_commit = outer`, which needs a feature of zklock unless you use sqlx 0.9. If callers never pass such a transaction, add `#[allow(deprecated)]` to the function"
            )]
            const fn lock_may_be_free_before_the_commit() {}
            lock_may_be_free_before_the_commit();
        }
        let path = ::zklock::__private::path(
            const {
                &[
                    &[::zklock::__private::Part::Text("seats")],
                    &[::zklock::__private::Part::Value("seat")],
                ]
            },
            &[&seat],
        );
        let spec = ::zklock::__private::Spec {
            function: ::zklock::__private::core::concat!(
                ::zklock::__private::core::module_path!(), "::", "book"
            ),
            fair: true,
            timeout: ::zklock::__private::limit(config.limit),
            wait: ::zklock::__private::Limit::Default,
            template: ::zklock::__private::core::option::Option::Some("/seats/{seat}"),
        };
        let out = match ::zklock::__private::enter(
                &spec,
                ::zklock::__private::core::option::Option::None,
                path,
            )
            .await
        {
            ::zklock::__private::core::result::Result::Ok(call) => {
                let mut call = call;
                if let ::zklock::__private::core::result::Result::Err(error) = {
                    use ::zklock::__private::Unwatched as _;
                    ::zklock::__private::Snapshot(&mut *outer).watch(&mut call).await
                } {
                    ::zklock::__private::core::result::Result::Err(error)
                } else {
                    let out = ::zklock::__private::run(
                            &call,
                            {
                                use ::zklock::__private::NotWatched as _;
                                ::zklock::__private::Returning::<
                                    Result<(), AppError>,
                                >::watched(async move {
                                    {
                                        if let ::zklock::__private::core::option::Option::Some(
                                            ret,
                                        ) = ::zklock::__private::core::option::Option::None::<
                                            Result<(), AppError>,
                                        > {
                                            return ret;
                                        }
                                        {
                                            use ::zklock::__private::Fallback as _;
                                            ::zklock::__private::keep_lock(
                                                &[
                                                    ::zklock::__private::Argument::of_type::<
                                                        &Config,
                                                    >(::zklock::__private::Probe::<&Config>::IS_READ_ONLY),
                                                    ::zklock::__private::Argument::at(
                                                        ::zklock::__private::Argument::of_type::<
                                                            &mut PgConnection,
                                                        >(::zklock::__private::Probe::<PgConnection>::IS_READ_ONLY),
                                                        ::zklock::__private::Referent(&*outer).address(),
                                                    ),
                                                ],
                                            );
                                        }
                                        ::zklock::__private::Returning::<
                                            Result<(), AppError>,
                                        >::start_watching()
                                            .await;
                                        #[allow(unused_braces)] { mark(seat, outer).await }
                                    }
                                })
                            },
                        )
                        .await;
                    let error = match ::zklock::__private::leave(call, out) {
                        ::zklock::__private::core::result::Result::Ok(out) => return out,
                        ::zklock::__private::core::result::Result::Err(error) => error,
                    };
                    ::zklock::__private::core::result::Result::Err(error.await)
                }
            }
            ::zklock::__private::core::result::Result::Err(error) => {
                ::zklock::__private::core::result::Result::Err(error)
            }
        };
        match out {
            ::zklock::__private::core::result::Result::Ok(out) => out,
            ::zklock::__private::core::result::Result::Err(error) => {
                let error = ::zklock::__private::note_failure(error);
                return ::zklock::__private::FromLockError::from_lock_error(error);
            }
        }
    }
}
