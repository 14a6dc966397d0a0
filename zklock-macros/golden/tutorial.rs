impl Service {
    async fn pay(
        State(locks): State<Locks>,
        Path(account): Path<i64>,
        key: IdempotencyKey,
        Json(payment): Json<Payment>,
    ) -> Result<Json<Receipt>, PaymentError> {
        #[cfg(not(test))]
        ::zklock::__private::declare! {
            ::zklock::__private::DeclaredName { name : "pay", scope :
            ::zklock::__private::core::option::Option::Some("pay"), locks :
            ::zklock::__private::DeclaredLocks::Argument("locks"), database :
            ::zklock::__private::core::option::Option::Some("Postgres"), function :
            "pay", module : ::zklock::__private::core::module_path!(), closure : ||
            ::zklock::__private::core::any::type_name_of_val(& || ()), file :
            ::zklock::__private::core::file!(), line :
            ::zklock::__private::core::line!(), }
        }
        if false {
            use ::zklock::__private::parameter::methods::*;
            (&&&::zklock::__private::parameter::Parameter::<State<Locks>, true>::PROBE)
                .zklock_check();
            (&&&::zklock::__private::parameter::Parameter::<Path<i64>, true>::PROBE)
                .zklock_check();
            (&&&::zklock::__private::parameter::Parameter::<IdempotencyKey, true>::PROBE)
                .zklock_check();
            (&&&::zklock::__private::parameter::Parameter::<Json<Payment>, true>::PROBE)
                .zklock_check();
        }
        let path = ::zklock::__private::path(
            const {
                &[
                    &[::zklock::__private::Part::Text("accounts")],
                    &[::zklock::__private::Part::Value("account")],
                ]
            },
            &[&account],
        );
        let once = ::zklock::__private::once(
            const {
                &::zklock::__private::OnceSpec {
                    name: "pay",
                    scope: ::zklock::__private::core::option::Option::Some("pay"),
                    key: &[
                        ::zklock::__private::Part::Value("account"),
                        ::zklock::__private::Part::Text(" "),
                        ::zklock::__private::Part::Value("key"),
                    ],
                    same: &[::zklock::__private::Part::Value("payment.cents")],
                    keep: ::zklock::__private::core::option::Option::Some(
                        ::zklock::__private::core::time::Duration::new(2592000u64, 0u32),
                    ),
                }
            },
            path,
            &[&account, &key],
            &[
                {
                    use ::zklock::__private::same::*;
                    (&&&&&::zklock::__private::Same(&payment.cents)).compared_text()
                },
            ],
        );
        let answers = ::zklock::__private::answers();
        let answers = {
            use ::zklock::__private::equal::{
                ZklockCannotCompare as _, ZklockComparesError as _,
                ZklockComparesValue as _,
            };
            let returns = &&::zklock::__private::Returns::<
                Result<Json<Receipt>, PaymentError>,
            >(::zklock::__private::core::marker::PhantomData);
            ::zklock::__private::equal::with_equality(
                answers,
                [returns.equal_value(), returns.equal_error()],
            )
        };
        let locks: &::zklock::__private::Locks = &(locks);
        let spec = const {
            &::zklock::__private::Spec {
                function: ::zklock::__private::core::concat!(
                    ::zklock::__private::core::module_path!(), "::", "pay"
                ),
                timeout: ::zklock::__private::Limit::Default,
                wait: ::zklock::__private::Limit::Default,
                template: ::zklock::__private::core::option::Option::Some(
                    "/accounts/{account}",
                ),
            }
        };
        let kind = ::zklock::__private::Kind::Fair;
        let limit: ::zklock::__private::core::primitive::u32 = 3;
        let (mut attempts, locks) = ::zklock::__private::retry::Attempts::new(
            ::zklock::__private::claim_name(
                ::zklock::__private::request(
                    kind,
                    spec,
                    ::zklock::__private::core::option::Option::Some(locks),
                    ::zklock::__private::path_of(&once),
                ),
                &once,
                const {
                    &::zklock::__private::Instance {
                        closure: || ::zklock::__private::core::any::type_name_of_val(
                            &|| (),
                        ),
                        types: &[],
                    }
                },
                ::zklock::__private::core::option::Option::None,
            ),
            limit,
        );
        let out = loop {
            let once = ::zklock::__private::core::clone::Clone::clone(&once);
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
                once.as_ref().ok(),
            );
            let mut refusal = <::zklock::__private::Refusal as ::zklock::__private::core::default::Default>::default();
            let out = match refusal
                .defer(
                    ::zklock::__private::enter_transaction(attempts.request(&via), via),
                )
                .await
            {
                ::zklock::__private::core::result::Result::Ok(mut call) => {
                    match ::zklock::__private::begin_once::<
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
                            once,
                        )
                        .await
                    {
                        ::zklock::__private::core::result::Result::Ok(mut tx) => {
                            let out = match ::zklock::__private::stored_result(
                                &mut tx,
                                &answers,
                            ) {
                                ::zklock::__private::core::option::Option::Some(out) => out,
                                ::zklock::__private::core::option::Option::None => {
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
                                                        let account = ::zklock::__private::retry::RepeatableArgument::for_attempt(
                                                            &account,
                                                        );
                                                        #[allow(unused_mut, unused_variables)]
                                                        let payment = ::zklock::__private::retry::RepeatableArgument::for_attempt(
                                                            &payment,
                                                        );
                                                        async move {
                                                            {
                                                                if let ::zklock::__private::core::option::Option::Some(
                                                                    ret,
                                                                ) = ::zklock::__private::core::option::Option::None::<
                                                                    Result<Json<Receipt>, PaymentError>,
                                                                > {
                                                                    return ret;
                                                                }
                                                                let tx: &mut PgConnection = ::zklock::__private::param::<
                                                                    PgConnection,
                                                                >(lent);
                                                                #[allow(unused_braces)]
                                                                { withdraw(account, payment.cents, tx).await }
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
                                    ::zklock::__private::store_result(
                                            &call,
                                            &mut tx,
                                            &answers,
                                            out,
                                        )
                                        .await
                                }
                            };
                            ::zklock::__private::finish(call, tx, out).await
                        }
                        ::zklock::__private::core::result::Result::Err(error) => {
                            ::zklock::__private::abandon_once(call, error, &answers)
                                .await
                        }
                    }
                }
                ::zklock::__private::core::result::Result::Err(
                    error,
                ) if ::zklock::__private::is_busy(&error) => {
                    refusal
                        .finish(
                            ::zklock::__private::without_lock::<
                                PgConnection,
                                _,
                                _,
                            >(
                                    locks.as_ref(),
                                    ::zklock::__private::Installed,
                                    once,
                                    &answers,
                                    error,
                                )
                                .await,
                        )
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
