impl Service {
    async fn pay(path: LockPath, pool: &PgPool) {
        if false {
            use ::zklock::__private::parameter::methods::*;
            (&&&::zklock::__private::parameter::Parameter::<LockPath, true>::PROBE)
                .zklock_check();
        }
        let path = ::zklock::__private::ready_path(path);
        let spec = const {
            &::zklock::__private::Spec {
                function: ::zklock::__private::core::concat!(
                    ::zklock::__private::core::module_path!(), "::", "pay"
                ),
                timeout: ::zklock::__private::Limit::None,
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
            &::zklock::__private::as_pool(&pool),
            ::zklock::__private::core::option::Option::None,
        );
        let out = match ::zklock::__private::enter_transaction(
                ::zklock::__private::request(
                    kind,
                    spec,
                    ::zklock::__private::core::option::Option::None,
                    path,
                ),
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
                        ::zklock::__private::as_pool(&pool),
                    )
                    .await
                {
                    ::zklock::__private::core::result::Result::Ok(mut tx) => {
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
                                                #[allow(unreachable_code)]
                                                if let ::zklock::__private::core::option::Option::Some(
                                                    ret,
                                                ) = ::zklock::__private::core::option::Option::None::<()> {
                                                    return ret;
                                                }
                                                let tx: &mut PgConnection = ::zklock::__private::param::<
                                                    PgConnection,
                                                >(lent);
                                                #[allow(unused_braces)]
                                                {
                                                    tx.execute("..").await;
                                                }
                                            }
                                        },
                                    )
                                    .await;
                                ::zklock::__private::close::<
                                    PgConnection,
                                    _,
                                >(&call, slot, out, |out| done(out))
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
        match out {
            ::zklock::__private::core::result::Result::Ok(out) => out,
            ::zklock::__private::core::result::Result::Err(error) => {
                let error = ::zklock::__private::note_failure(error);
                return Self::failed(error);
            }
        }
    }
}
