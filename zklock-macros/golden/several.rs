impl Service {
    async fn pay(audit: &LockPath, to: &[u64], key: &str) -> Result<(), AppError> {
        #[cfg(not(test))]
        ::zklock::__private::declare! {
            ::zklock::__private::DeclaredName { name : "pay", scope :
            ::zklock::__private::core::option::Option::Some("pay"), locks :
            ::zklock::__private::DeclaredLocks::Installed, database :
            ::zklock::__private::core::option::Option::Some("Postgres"), function :
            "pay", module : ::zklock::__private::core::module_path!(), closure : ||
            ::zklock::__private::core::any::type_name_of_val(& || ()), file :
            ::zklock::__private::core::file!(), line :
            ::zklock::__private::core::line!(), }
        }
        if false {
            use ::zklock::__private::parameter::methods::*;
            (&&&::zklock::__private::parameter::Parameter::<&LockPath, true>::PROBE)
                .zklock_check();
        }
        let path = {
            let mut list = ::zklock::__private::PathList::new();
            for id in to {
                list.push(
                    ::zklock::__private::path(
                        const {
                            &[
                                &[::zklock::__private::Part::Text("accounts")],
                                &[::zklock::__private::Part::Value("id")],
                            ]
                        },
                        &[&id],
                    ),
                );
                if list.is_refused() {
                    break;
                }
            }
            list.push(::zklock::__private::ready_path(audit));
            list.finish()
        };
        let once = ::zklock::__private::once_all(
            const {
                &::zklock::__private::OnceSpec {
                    name: "pay",
                    scope: ::zklock::__private::core::option::Option::Some("pay"),
                    key: &[::zklock::__private::Part::Value("key")],
                    same: &[],
                    keep: ::zklock::__private::core::option::Option::None,
                }
            },
            &path,
            &[&key],
            &[],
        );
        let answers = ::zklock::__private::answers();
        let answers = {
            use ::zklock::__private::equal::{
                ZklockCannotCompare as _, ZklockComparesError as _,
                ZklockComparesValue as _,
            };
            let returns = &&::zklock::__private::Returns::<
                Result<(), AppError>,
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
                template: ::zklock::__private::core::option::Option::None,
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
                            ::zklock::__private::paths_of(&once, path),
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
                                                            Result<(), AppError>,
                                                        > {
                                                            return ret;
                                                        }
                                                        let tx: &mut PgConnection = ::zklock::__private::param::<
                                                            PgConnection,
                                                        >(lent);
                                                        #[allow(unused_braces)] { charge(to, tx).await }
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
