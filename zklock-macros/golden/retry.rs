impl Service {
    async fn pay(&mut self, id: u64, note: String) -> Result<(), AppError> {
        let path = ::zklock::__private::path(
            const {
                &[
                    &[::zklock::__private::Part::Text("orders")],
                    &[::zklock::__private::Part::Value("id")],
                ]
            },
            &[&id],
        );
        let locks: &::zklock::__private::Locks = &(self.locks);
        let spec = const {
            &::zklock::__private::Spec {
                function: ::zklock::__private::core::concat!(
                    ::zklock::__private::core::module_path!(), "::", "pay"
                ),
                timeout: ::zklock::__private::Limit::Default,
                wait: ::zklock::__private::Limit::Default,
                template: ::zklock::__private::core::option::Option::Some("/orders/{id}"),
            }
        };
        let kind = ::zklock::__private::Kind::Fair;
        let limit: ::zklock::__private::core::primitive::u32 = 3;
        let (mut attempts, locks) = ::zklock::__private::retry::Attempts::new(
            ::zklock::__private::request(
                kind,
                spec,
                ::zklock::__private::core::option::Option::Some(locks),
                path,
            ),
            limit,
        );
        let out = loop {
            let via = ::zklock::__private::via::<
                PgConnection,
                _,
            >(
                kind,
                locks.as_ref(),
                const {
                    &::zklock::__private::TxSpec {
                        isolation: ::zklock::__private::core::option::Option::None,
                        unfenced: false,
                        requires_new: false,
                    }
                },
                &::zklock::__private::Installed,
                ::zklock::__private::core::option::Option::None,
            );
            let out = match ::zklock::__private::enter_transaction(
                    attempts.request(&via),
                    via,
                )
                .await
            {
                ::zklock::__private::core::result::Result::Ok(mut call) => {
                    match ::zklock::__private::begin::<
                        PgConnection,
                        _,
                    >(
                            &mut call,
                            const {
                                &::zklock::__private::TxSpec {
                                    isolation: ::zklock::__private::core::option::Option::None,
                                    unfenced: false,
                                    requires_new: false,
                                }
                            },
                            ::zklock::__private::Installed,
                        )
                        .await
                    {
                        ::zklock::__private::core::result::Result::Ok(mut tx) => {
                            let out = match attempts
                                .open::<PgConnection>(&call, &mut tx)
                                .await
                            {
                                ::zklock::__private::core::result::Result::Ok(mut slot) => {
                                    let lent = &mut slot;
                                    let out = ::zklock::__private::run(
                                            &call,
                                            {
                                                #[allow(unused_mut, unused_variables)]
                                                let self_ = &mut *self;
                                                #[allow(unused_mut, unused_variables)]
                                                let note = ::zklock::__private::retry::RepeatableArgument::for_attempt(
                                                    &note,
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
                                                        let tx: &mut PgConnection = ::zklock::__private::param::<
                                                            PgConnection,
                                                        >(lent);
                                                        #[allow(unused_braces)] { self_.charge(note, tx).await }
                                                    }
                                                }
                                            },
                                        )
                                        .await;
                                    ::zklock::__private::close::<
                                        PgConnection,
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
