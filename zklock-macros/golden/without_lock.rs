impl Service {
    async fn checkout(
        cart: &Cart,
        tx: impl ::zklock::__private::Source<
            '_,
            <MySqlConnection as ::zklock::__private::TxParam>::Database,
        >,
    ) -> Result<(), AppError> {
        let path = ::zklock::__private::no_path();
        let spec = const {
            &::zklock::__private::Spec {
                function: ::zklock::__private::core::concat!(
                    ::zklock::__private::core::module_path!(), "::", "checkout"
                ),
                timeout: ::zklock::__private::Limit::Default,
                wait: ::zklock::__private::Limit::Default,
                template: ::zklock::__private::core::option::Option::None,
            }
        };
        let kind = ::zklock::__private::Kind::Fair;
        let limit: ::zklock::__private::core::primitive::u32 = 3;
        let (mut attempts, locks) = ::zklock::__private::retry::Attempts::new(
            ::zklock::__private::request(
                kind,
                spec,
                ::zklock::__private::core::option::Option::None,
                path,
            ),
            limit,
        );
        let mut source = ::zklock::__private::retry::any_source::<
            MySqlConnection,
            _,
        >(tx);
        let out = loop {
            let mut tx = source.for_attempt();
            let via = ::zklock::__private::via::<
                MySqlConnection,
                _,
            >(
                kind,
                locks.as_ref(),
                const {
                    &::zklock::__private::TxSpec {
                        isolation: ::zklock::__private::core::option::Option::Some(
                            ::zklock::__private::Isolation::ReadCommitted,
                        ),
                        unfenced: false,
                        requires_new: false,
                    }
                },
                &tx,
                ::zklock::__private::core::option::Option::None,
            );
            let out = match ::zklock::__private::enter_joining::<
                MySqlConnection,
                _,
            >(attempts.request(&via), via, &mut tx)
                .await
            {
                ::zklock::__private::core::result::Result::Ok(mut call) => {
                    match ::zklock::__private::begin::<
                        MySqlConnection,
                        _,
                    >(
                            &mut call,
                            const {
                                &::zklock::__private::TxSpec {
                                    isolation: ::zklock::__private::core::option::Option::Some(
                                        ::zklock::__private::Isolation::ReadCommitted,
                                    ),
                                    unfenced: false,
                                    requires_new: false,
                                }
                            },
                            tx,
                        )
                        .await
                    {
                        ::zklock::__private::core::result::Result::Ok(mut tx) => {
                            let out = match attempts
                                .open::<MySqlConnection>(&call, &mut tx)
                                .await
                            {
                                ::zklock::__private::core::result::Result::Ok(mut slot) => {
                                    let lent = &mut slot;
                                    let out = ::zklock::__private::run(
                                            &call,
                                            {
                                                #[allow(unused_mut, unused_variables)]
                                                let cart = ::zklock::__private::retry::RepeatableArgument::for_attempt(
                                                    &cart,
                                                );
                                                async move {
                                                    {
                                                        if let ::zklock::__private::core::option::Option::Some(
                                                            ret,
                                                        ) = ::zklock::__private::core::option::Option::None::<
                                                            Result<(), AppError>,
                                                        > {
                                                            return ret;
                                                        }
                                                        let tx: &mut MySqlConnection = ::zklock::__private::param::<
                                                            MySqlConnection,
                                                        >(lent);
                                                        #[allow(unused_braces)] { reserve(cart, tx).await }
                                                    }
                                                }
                                            },
                                        )
                                        .await;
                                    ::zklock::__private::close::<
                                        MySqlConnection,
                                        _,
                                    >(
                                            &call,
                                            slot,
                                            out,
                                            |out| ::zklock::__private::Commits::commits(out),
                                        )
                                        .await
                                }
                                ::zklock::__private::core::result::Result::Err(error) => {
                                    ::zklock::__private::core::result::Result::Err(error)
                                }
                            };
                            ::zklock::__private::finish(call, tx, out).await
                        }
                        ::zklock::__private::core::result::Result::Err(error) => {
                            ::zklock::__private::abandon(call, error).await
                        }
                    }
                }
                ::zklock::__private::core::result::Result::Err(error) => {
                    ::zklock::__private::core::result::Result::Err(error)
                }
            };
            let pause = attempts
                .pause(
                    &out,
                    |out| {
                        use ::zklock::__private::retry::methods::*;
                        let error = ::zklock::__private::retry::Returned(out)
                            .body_error()?;
                        ::zklock::__private::core::primitive::bool::then(
                            ::zklock::__private::retry::is_retryable(error),
                            || {
                                (&&&::zklock::__private::retry::Described(error))
                                    .retry_cause()
                            },
                        )
                    },
                );
            if let ::zklock::__private::core::option::Option::Some(pause) = pause {
                if pause.await {
                    continue;
                }
            }
            break attempts.finish(out);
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
