impl Service {
    async fn pay(from: u64, key: &str, amount: u64) -> Result<Receipt, AppError> {
        #[cfg(not(test))]
        ::zklock::__private::declare! {
            ::zklock::__private::DeclaredName { name : "shop::pay", scope :
            ::zklock::__private::core::option::Option::Some("/accounts/{}/x"), locks :
            ::zklock::__private::DeclaredLocks::Installed, database :
            ::zklock::__private::core::option::Option::Some("Postgres"), function :
            "pay", module : ::zklock::__private::core::module_path!(), closure : ||
            ::zklock::__private::core::any::type_name_of_val(& || ()), file :
            ::zklock::__private::core::file!(), line :
            ::zklock::__private::core::line!(), }
        }
        let path = ::zklock::__private::path(
            const {
                &[
                    &[::zklock::__private::Part::Text("accounts")],
                    &[::zklock::__private::Part::Value("from")],
                    &[::zklock::__private::Part::Text("x")],
                ]
            },
            &[&from],
        );
        let once = ::zklock::__private::once(
            const {
                &::zklock::__private::OnceSpec {
                    name: "shop::pay",
                    scope: ::zklock::__private::core::option::Option::Some(
                        "/accounts/{}/x",
                    ),
                    key: &[::zklock::__private::Part::Value("key")],
                    same: &[
                        ::zklock::__private::Part::Value("amount"),
                        ::zklock::__private::Part::Text("/"),
                        ::zklock::__private::Part::Value("from"),
                    ],
                    keep: ::zklock::__private::core::option::Option::Some(
                        ::zklock::__private::core::time::Duration::new(86400u64, 0u32),
                    ),
                }
            },
            path,
            &[&key],
            &[
                {
                    use ::zklock::__private::same::*;
                    (&&&&&::zklock::__private::Same(&amount)).compared_text()
                },
                {
                    use ::zklock::__private::same::*;
                    (&&&&&::zklock::__private::Same(&from)).compared_text()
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
                Result<Receipt, AppError>,
            >(::zklock::__private::core::marker::PhantomData);
            ::zklock::__private::equal::with_equality(
                answers,
                [returns.equal_value(), returns.equal_error()],
            )
        };
        let spec = const {
            &::zklock::__private::Spec {
                function: ::zklock::__private::core::concat!(
                    ::zklock::__private::core::module_path!(), "::", "pay"
                ),
                timeout: ::zklock::__private::Limit::Default,
                wait: ::zklock::__private::Limit::Default,
                template: ::zklock::__private::core::option::Option::Some(
                    "/accounts/{from}/x",
                ),
            }
        };
        let kind = ::zklock::__private::Kind::Fair;
        let via = ::zklock::__private::via::<
            PgConnection,
            _,
        >(
            kind,
            ::zklock::__private::core::option::Option::None,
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
                ::zklock::__private::enter_transaction(
                    ::zklock::__private::claim_name(
                        ::zklock::__private::request(
                            kind,
                            spec,
                            ::zklock::__private::core::option::Option::None,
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
                    via,
                ),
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
                                let out = match ::zklock::__private::open::<
                                    PgConnection,
                                >(&mut tx)
                                    .await
                                {
                                    ::zklock::__private::core::result::Result::Ok(mut slot) => {
                                        let lent = &mut slot;
                                        let out = ::zklock::__private::run(
                                                &call,
                                                async move {
                                                    {
                                                        if let ::zklock::__private::core::option::Option::Some(
                                                            ret,
                                                        ) = ::zklock::__private::core::option::Option::None::<
                                                            Result<Receipt, AppError>,
                                                        > {
                                                            return ret;
                                                        }
                                                        let tx: &mut PgConnection = ::zklock::__private::param::<
                                                            PgConnection,
                                                        >(lent);
                                                        #[allow(unused_braces)]
                                                        {
                                                            tx.execute("..").await?;
                                                            Ok(Receipt)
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
                        ::zklock::__private::abandon_once(call, error, &answers).await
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
                                ::zklock::__private::core::option::Option::None,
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
        match out {
            ::zklock::__private::core::result::Result::Ok(out) => out,
            ::zklock::__private::core::result::Result::Err(error) => {
                let error = ::zklock::__private::note_failure(error);
                return ::zklock::__private::FromLockError::from_lock_error(error);
            }
        }
    }
}
