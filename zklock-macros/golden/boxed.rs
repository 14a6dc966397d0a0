impl Service {
    fn pay<'life0, 'async_trait>(
        &'life0 self,
        id: u64,
    ) -> ::core::pin::Pin<
        Box<
            dyn ::core::future::Future<
                Output = Result<(), AppError>,
            > + ::core::marker::Send + 'async_trait,
        >,
    >
    where
        'life0: 'async_trait,
        Self: 'async_trait,
    {
        Box::pin(async move {
            let path = ::zklock::__private::path(
                const {
                    &[
                        &[::zklock::__private::Part::Text("orders")],
                        &[::zklock::__private::Part::Value("id")],
                    ]
                },
                &[&id],
            );
            let spec = const {
                &::zklock::__private::Spec {
                    function: ::zklock::__private::core::concat!(
                        ::zklock::__private::core::module_path!(), "::", "pay"
                    ),
                    timeout: ::zklock::__private::Limit::Default,
                    wait: ::zklock::__private::Limit::Default,
                    template: ::zklock::__private::core::option::Option::Some(
                        "/orders/{id}",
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
                            ::zklock::__private::Installed,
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
                                                    #[allow(unused_braces)]
                                                    {
                                                        let __self = self;
                                                        let id = id;
                                                        let __ret: Result<(), AppError> = {
                                                            __self.charge(id, tx).await
                                                        };
                                                        __ret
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
            match out {
                ::zklock::__private::core::result::Result::Ok(out) => out,
                ::zklock::__private::core::result::Result::Err(error) => {
                    let error = ::zklock::__private::note_failure(error);
                    return ::zklock::__private::FromLockError::from_lock_error(error);
                }
            }
        })
    }
}
